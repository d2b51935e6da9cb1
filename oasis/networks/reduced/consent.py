"""Ask once before running the code in a reduced model that someone else made.

Consent is kept per user, by a hash of the code and of the call that builds the model. It does not lie in the weights
folder, which the users of a cluster may share.
"""

import os
import sys
from pathlib import Path

from oasis.errors import UserError

VARIABLE = "OASIS_TRUST_RECIPE"
"""Comma-separated hashes to consent to, where there is no terminal."""


def remember(digest: str) -> None:
    """Record consent to the code with this hash. Without a writable home, it lasts as long as this process."""
    try:
        _record_path(digest).parent.mkdir(parents=True, exist_ok=True)
        _record_path(digest).touch()
    except OSError:
        os.environ[VARIABLE] = f"{os.environ.get(VARIABLE, '')},{digest}"


def require(digest: str, what: str) -> None:
    """Return if the user has consented to some code, or does so now.

    Args:
        digest: The hash of the code.
        what: A sentence that says what would run.

    Raises:
        UserError: If the user declines, or cannot be asked.
    """
    if os.path.exists(_record_path(digest)):
        return
    if digest not in os.environ.get(VARIABLE, "").replace(",", " ").split() and not _confirms(what):
        raise UserError(
            f"{what} Nothing was run. If you trust it, repeat the command once with the environment variable "
            f"{VARIABLE}={digest}"
        )
    remember(digest)


def _confirms(what: str) -> bool:
    if not all(stream and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        return False
    sys.stderr.write(f"{what} Do you trust it? [y/N] ")
    sys.stderr.flush()
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def _record_path(digest: str) -> Path:
    settings = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    # Without a home the path stays relative, and someone else's folder could bring a record along.
    return Path(settings if os.path.isabs(settings) else os.devnull, "oasis-vsr", "trusted-code", digest)
