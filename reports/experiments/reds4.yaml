# The leaderboard's tables of REDS4. Pass the clip as --data.
version: 2
sets: [reds4]
inputs: real,bi
align: matrix:output=601,reference=601  # the copy of clip 011 has no colour tag
timing: false
methods: [bicubic, rlfn, span-48, realesr-general-x4v3, basicvsr-reds4, tiny, tiny-routed]
