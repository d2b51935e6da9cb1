"""Let the pytest-benchmark files import the profilers that they time."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent / "profilers"))
