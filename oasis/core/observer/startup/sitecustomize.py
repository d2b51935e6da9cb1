"""Start the probe, and then the script's own `sitecustomize`. Any Python may run this file, so its syntax is plain."""

import os
import sys

_FOLDER = os.path.dirname(os.path.abspath(__file__))
_PACKAGE = "_oasis"


def _start_probe():  # type: () -> None
    import importlib
    import importlib.util

    path = os.path.normpath(os.path.join(_FOLDER, os.pardir, os.pardir, os.pardir, "__init__.py"))
    spec = importlib.util.spec_from_file_location(_PACKAGE, path)
    assert spec is not None and spec.loader is not None
    sys.modules[_PACKAGE] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[_PACKAGE])
    settings = importlib.import_module(_PACKAGE + ".core.observer.reports").read_settings()
    if settings and not os.path.isdir(settings["out"]):
        sys.stderr.write("the probe of OASIS runs on a machine that lacks its folder " + settings["out"] + "\n")
        return
    for name in settings.get("observers", ()):
        importlib.import_module(_PACKAGE + ".core.observer." + name).install(settings)


def _report_old_python():  # type: () -> None
    """Write the one report that tells why there are no others; see `models`."""
    import json

    settings = json.loads(os.environ.get("OASIS_PROBE", "{}"))
    out = settings.get("out", "")
    if os.path.isdir(out):
        entry = {"kind": "old python", "found": "Python " + sys.version.split()[0]}
        with open(os.path.join(out, "models-" + str(os.getpid()) + ".jsonl"), "a") as file:
            file.write(json.dumps(entry) + "\n")
        if settings.get("is_required"):
            sys.meta_path.insert(0, _StopAtTorch())


class _StopAtTorch:
    """Ends a process that would run a model unobserved. A launcher in an old Python does not import torch."""

    def find_spec(self, name, path=None, target=None):  # type: (str, object, object) -> None
        if name == "torch":
            os._exit(1)

    find_module = find_spec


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
    else:
        _report_old_python()
finally:
    _run_next_sitecustomize()
