"""Start the probe, and then the script's own `sitecustomize`. Any Python may run this file, so its syntax is plain."""

import os
import sys

_FOLDER = os.path.dirname(os.path.abspath(__file__))
_PACKAGE = "_oasis_probe"


def _start_probe():  # type: () -> None
    import importlib
    import importlib.util

    path = os.path.join(os.path.dirname(_FOLDER), "__init__.py")
    spec = importlib.util.spec_from_file_location(_PACKAGE, path)
    assert spec is not None
    sys.modules[_PACKAGE] = importlib.util.module_from_spec(spec)
    settings = importlib.import_module(_PACKAGE + ".reports").read_settings()
    if settings and not os.path.isdir(settings["out"]):
        sys.stderr.write("the probe of OASIS runs on a machine that lacks its folder " + settings["out"] + "\n")
        return
    for name in settings.get("observers", ()):
        importlib.import_module(_PACKAGE + "." + name).install(settings)


def _run_next_sitecustomize():  # type: () -> None
    this_module = sys.modules.pop("sitecustomize")
    try:
        __import__("sitecustomize")
    except ImportError as error:
        if getattr(error, "name", "sitecustomize") != "sitecustomize":
            raise
    finally:
        sys.modules.setdefault("sitecustomize", this_module)  # the import that runs this file expects one


sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != _FOLDER]
try:
    if hasattr(sys, "addaudithook"):  # Python 3.8
        _start_probe()
finally:
    _run_next_sitecustomize()
