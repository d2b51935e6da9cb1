"""What the reader of reports/README.md brings."""

import functools

from brought import clips

FILES = dict.fromkeys(("clean", "VID4"), functools.partial(clips, count=9, size=128)) | {"lq": None}
