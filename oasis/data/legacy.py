"""Accept the weight files, and the records of `oasis degrade`, that earlier versions stored."""

from collections.abc import Mapping
from typing import Any

COMPLETE_NETWORKS = {
    "alexnet": [("alexnet-owt-7be5be79.pth", "7be5be791159472b1fbf3c69796f7cb30dca7ad8466c2df70058c37116cdee02")],
    "vgg16": [("vgg16-397923af.pth", "397923af8e79cdbb6a7127f12361acd7a2f83e06b05044ddf496e83de57a5bf0")],
}
"""torchvision's own files with their SHA-256, which earlier versions stored instead of the layers that are used."""


def sole_clip_name(record: Mapping[str, Any]) -> str | None:
    """Return the name of the clip if a record has no path of its source, as in 0.1.0, and otherwise None."""
    return None if "source_path" in record else record.get("clip")


def with_frame_rate(record: Mapping[str, Any], fps: str | None) -> dict[str, Any]:
    """Return a record with the frame rate of its source, which was not noted at first."""
    return {"fps": fps, **record}
