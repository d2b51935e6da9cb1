"""Run all experiments on a model's attention heads, and write one report. The same as `oasis study`."""

import sys

from oasis.cli import main

if __name__ == "__main__":
    sys.exit(main(["study", *sys.argv[1:]]))
