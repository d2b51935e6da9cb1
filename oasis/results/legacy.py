"""The keys and records of earlier versions, which stored results under the names of methods."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from oasis import runs
from oasis.files.tables import Score
from oasis.runs.store import Store

CODE_HASHES = (  # perceptual, temporal, warping and DOVER; pixel; colour; boundary; seams; VMAF; custom metrics
    "45102ea6164ec0f78e20d4d63e69863cdc1c41123005f042fafcabd8a71da28d",  # 0adac6d
    "b4e7bcf9a3a0113cc872992acca49b02efe5f2da59fde95ea39f184c700b131e",
    "855fdadca98c2c6fbd3903d2acbbcac0fb13abe19f4b896344ebece01342ede6",
    "8554594846f35224ec297ddd30ad2f71fe4b23df3b17daec7f9c5efb63d27512",
    "452dea85eb7552471d208a1ab714293842c40ae1528f9831b8cd782c6974a419",
    "3773b2622efecbc8450957a3239f0e0f626c3cedfa6f2bdbe21443c2872b46b9",
    "0ff8838dab75c9c966b1a96ba7d9ece119fd6ae70afe477274347193225d4357",
    "49b5d952ee82975603f9ff4fca020d88f594ad9d098dd31b394c7bc506a1ef8b",  # f53ed83
    "c9f1a46a45ef215829859f3ab4ba22c8ef35a2560ed3b65eec7df881a4ce74a7",
    "2e1b9617ccf8490bdf1f14f9d7385c765bbf03c7f11d04b9445207b7e50e1f67",
    "589dc6f7b1df4e0375a0d3b783153e48ff86a61359e3b983e72a178b88fd7791",
    "7a54d21310c99465ecdbe4ca769d1f1a3770e3228bb7c54b0399570204b28606",
    "100c905b33863d3fc0d191b2799f8d1ec03d8a59ec6e85f7c68001f4ce79bb4a",
    "48da613195b25f1b0b15b575d4be76bfa8d834c303f4430356ceaf391bea0f18",
    "b3048ab7bffd7ab1568ea2016d64a5e7be688392bc3e91a2f7ece3c4d51b2f07",  # e391b4d
    "55a67e833527fa2d437b4b43ad8fbec64b51b6a0352b0f4aae858939586a5372",
    "1fb6d92ec90ea0e3f6296d96d6f3d2b8bc962ed980f8b560702207b51e27b6dc",
    "f3d391481b7d98e8976c0edbed8e954a378f7f06fc8d3c4b90bd3048d48721b7",
    "62ba2c54771ce10af87be4c74b35e6dc8cdb05bfe1a11a2d3908de6f6e788142",
    "8e9736d07b4d3eb017f831c1004daf7ccde9a119384b6488a2b4ec247892f7f4",
    "0d483bcc7b33d8c18a3b558706cb1ccf7150b7d1e79043a73b3abea5bd989157",
    "fe1a44fc48eb59fe0ee7b5f8e0ff68d10d7437eb015ac6320d8e58be72854cf3",  # 0134afc
    "af90820688d87f9a51cfbda35cdcc45d444c871c1eebf03bddf747898a5a5916",
    "22ff903f44e1750b9918e0e0885790b0acb628490b2d0440b65b28b65ea9ea95",
    "d59aaa0751e6577d4f94680b5db332af3ac11fe6679263b4390c8d150cc22562",
    "d4ce0318c2e20f5d7a22f67a9c61c54d6e15e61784e2898cb7c0788715d811cc",
    "d51c6d3755466e9e7ce0bd468b6027b5e3ae5cf72c17080567e503731b822d23",
    "ab20ba981e88a9ed4e9c49084a641df704a8a13d98ce97c729d02a0f13d8f82a",
)
"""The code hashes in the keys of earlier commits, which computed today's values."""
WITH_TF32 = CODE_HASHES[14:]
"""Those of them that computed other values on a GPU."""
CODE_PART = "the code of OASIS"
"""The part of a model's identity in which earlier commits had a hash of some folders of OASIS."""


def has_size_and_time(path: str, state: str) -> bool:
    """Return whether a file has the size and modification time by which earlier versions knew a large file."""
    with contextlib.suppress(OSError):
        status = os.stat(path)
        return state == f"{status.st_size} {status.st_mtime_ns}"
    return False


def made_by(identity: str | None, scores: Sequence[Score], align: str) -> str:
    """Return the hash that a file of these scores has if the method with this legacy identity made them."""
    metrics = list(dict.fromkeys(score.measure for score in scores))
    return runs.hash_of_values(method=identity, measures=metrics, align=align)


def output_record(folder: Path, stem: str) -> dict[str, Any]:
    """Return the record of a clip in a method's folder of outputs, with the frame from which it drifts."""
    records = Store(folder / "checked")
    drift = records.get(f"{stem}.drift") or {}
    return {"drift": drift.get("frame")} | (records.get(stem) or {})
