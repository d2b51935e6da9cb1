"""Input files for the examples of docs/gpu-estimates.md."""

from front_page import TRACE, copy_trace

FILES = {TRACE: copy_trace}
