"""Find out which attention kernels a script cannot do without, if they are not installed.

A stand-in for a package that a script only tries would push it into another branch than it takes in its environment.
So a script gets none at first, and runs again with one more whenever it fails for the lack of one.
"""

import re
from pathlib import Path

from oasis.attention.capture.fused import PACKAGES
from oasis.profiling.scripts.jobs import Reports
from oasis.profiling.scripts.logs import last_error

_PREFERRED = ("flash_attn", "xformers")
"""Of several alternatives, these come first. The results of FlashAttention 3 differ between its releases."""
_WORDS = {"flash": "flash.?att", "xform": "xformers", "sagea": "sage.?att", "block": "sparse.?att"}
"""How messages name the packages that begin with these letters."""
_LACKS_SOMETHING = r"(Assertion|Name|NotImplemented|Import)Error|NoneType|(?i:attention|kernel|backend)"


class MissingKernels:
    """The packages whose `stand_ins` one script needs, as far as its runs have shown."""

    def __init__(self) -> None:
        self.stand_ins: tuple[str, ...] = ()

    def add_after_failure(self, reports: Reports, log: Path) -> str:
        """Add the package whose lack explains the failure of a run, and return its name; "" if there is none."""
        error = last_error(log)
        missing = sorted(reports.missing_kernels(), key=lambda name: (name not in _PREFERRED, PACKAGES.index(name)))
        imported = reports.missing_kernels(only_imported=True)
        causes = (
            *(name for name in missing if f"No module named '{name}'" in error),
            *(name for name in missing if re.search(_WORDS[name[:5]], error, re.IGNORECASE)),
            *(name for name in missing if name in imported and re.search(_LACKS_SOMETHING, error)),
        )
        self.stand_ins += causes[:1]
        return causes[0] if causes else ""
