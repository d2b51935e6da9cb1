"""Frame side data that affects display: HDR metadata, colour profiles, 360-degree projection and stereo 3D."""

from pathlib import Path
from typing import Any

import numpy as np

from oasis.data.video import spherical, stills

PROFILE = "the colour profile (ICC)"
STEREO = "the layout of the two views of a stereoscopic video"
# Side data of frames that no output can hold.
_LOST_SIDE_DATA = {
    "DYNAMIC_HDR_PLUS": "HDR10+",
    "DYNAMIC_HDR_VIVID": "HDR Vivid",
    "DOVI_METADATA": "Dolby Vision",
    "DOVI_RPU_BUFFER": "Dolby Vision",
    "SPHERICAL": "the projection of a spherical video",
    "STEREO3D": STEREO,
    "ICC_PROFILE": PROFILE,
}


def read_side_data(side_data: dict[str, bytes], file: Path) -> dict[str, Any]:
    """Return the fields of a `Source` that the side data of its frames give; `file` may hold a colour profile, too."""
    profile = side_data.get("ICC_PROFILE") or stills.read_image_tags(file).get("icc_profile") or b""
    written = {
        "ICC_PROFILE": profile if profile[16:20] == b"RGB " else b"",  # others do not apply to the RGB that is written
        "SPHERICAL": spherical.projection_for_matroska(side_data.get("SPHERICAL", b"")),
        "STEREO3D": spherical.stereo_mode_for_matroska(side_data.get("STEREO3D", b"")),
    }
    present = {*side_data, "ICC_PROFILE"} if profile else set(side_data)
    lost = (name for kind, name in _LOST_SIDE_DATA.items() if kind in present and not written.get(kind))
    return {
        "display": _format_mastering_display(side_data.get("MASTERING_DISPLAY_METADATA", bytes(88))),
        "light": ",".join(map(str, np.frombuffer(side_data.get("CONTENT_LIGHT_LEVEL", b""), np.uint32)[:2])),
        "projection": written["SPHERICAL"],
        "stereo": written["STEREO3D"],
        "captions": "A53_CC" in side_data,
        "profile": written["ICC_PROFILE"],
        "lost": tuple(dict.fromkeys(lost)),
    }


def _format_mastering_display(stored: bytes) -> str:
    """Convert FFmpeg's AVMasteringDisplayMetadata to HEVC's units: 0.00002 for coordinates, 0.0001 cd/m2 for light."""
    top, bottom = np.frombuffer(stored[:80], np.int32).reshape(10, 2).T
    if not bottom.all() or not np.frombuffer(stored[80:88], np.int32).all():
        return ""
    numbers = np.rint(top / bottom * ([50000] * 8 + [10000] * 2)).astype(int)
    return "G({2},{3})B({4},{5})R({0},{1})WP({6},{7})L({9},{8})".format(*numbers)
