# The leaderboard's table of the built-in clips, with all its times and the study of random routings.
version: 2
study_heads: true
methods:
  - oasis
  - bicubic
  - imdn
  - rlfn
  - span-48
  - realesr-general-x4v3
  - basicvsr-vimeo90k-bi
  - basicvsr-reds4
  - basicvsr-vimeo90k-bd
