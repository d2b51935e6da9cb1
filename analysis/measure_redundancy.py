"""Find where a network is redundant: `python analysis/measure_redundancy.py --model NAME`.

The same as `oasis redundancy`.
"""

import sys

from oasis.cli import main

if __name__ == "__main__":
    sys.exit(main(["redundancy", *sys.argv[1:]]))
