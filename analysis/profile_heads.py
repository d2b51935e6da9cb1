"""Profile and route every attention head: `python analysis/profile_heads.py [--model NAME] [--data CLIPS]`.

Writes heads.csv, routing.json, figures and index.html into --out (runs/profile-MODEL). The same as `oasis profile`.
`--model diffusers:PATH` profiles the folder of a Wan, VACE or CogVideoX pipeline.
"""

import sys

from oasis.cli import main

if __name__ == "__main__":
    sys.exit(main(["profile", *sys.argv[1:]]))
