title: Quality of model variants
question: >-
  How much quality does head routing cost, compared with bfloat16 inference and with retrained weights? Each finding is the result of `oasis verify` for one
  variant against its baseline.
tables:
  verdicts.csv: Verdict per metric; a positive loss means that the variant is worse
