# The leaderboard's estimates for VideoLQ. Pass the clips as --data.
version: 2
sets: [videolq]
sample: 2
timing: false
methods: [bicubic, rlfn, span-48, realesr-general-x4v3, tiny, tiny-routed]
