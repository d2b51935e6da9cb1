"""Keep `benchmarks/NAME.py` working: each such path is a link to this file, which runs `benchmarks/FOLDER/NAME.py`."""

import importlib
import runpy
import sys
from pathlib import Path

FOLDERS = ("profilers", "studies", "checks")

link = Path(__file__).absolute()
script = next((path for folder in FOLDERS if (path := link.parent / folder / link.name).is_file()), None)
if script is None:
    raise SystemExit(f"error: there is no {link.name} in {', '.join(FOLDERS)}; benchmarks/README.md lists the scripts")
sys.path.insert(0, str(script.parent))
if __name__ == "__main__":
    runpy.run_path(str(script), run_name="__main__")
else:
    del sys.modules[__name__]
    importlib.import_module(__name__)  # finds the script now, which takes the place of this module
