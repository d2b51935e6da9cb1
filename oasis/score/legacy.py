"""The keys under which earlier versions cached scores, and which of those scores no longer hold."""

import contextlib
from collections.abc import Mapping
from typing import Any

from oasis.data.video.source import has_high_bit_depth
from oasis.score import registry, undefined_frames
from oasis.score.request import ClipJob, has_untagged_video

JOB_FIELDS = (
    *("clip", "output", "others", "reference", "has_reference", "rendered", "lq", "lengths", "native", "scale"),
    *("measures", "policy", "generated", "opencv", "regions", "device", "threads"),
)
"""The fields of a job that every key names. Later ones count only where they differ from their default."""
_WHOLE_CLIP_FAILURES = ("which is not a valid score", "with constant luma", "cannot be averaged over clips")
"""Parts of the reasons with which a clip failed for one undefined frame."""
_CODE_HASHES = (  # perceptual, temporal, warping and DOVER; pixel; colour; boundary; seams; VMAF; custom metrics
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


def code_hashes(device: str) -> tuple[str, ...]:
    """Return the hashes of the earlier code that computed today's values on a device. The last ones allowed TF32."""
    return _CODE_HASHES if device == "cpu" else _CODE_HASHES[:14]


def is_outdated(job: ClipJob, metric: str, reason: str, facts: Mapping[str, Any]) -> bool:
    """Return whether the version that stored a score, with this `reason`, got this clip wrong.

    The stored fields of `ClipFacts` tell the version: each was added with one of the corrections below.
    """
    if "matrix" in facts:
        return False
    left_out_any_frame = undefined_frames.count(reason) and undefined_frames.UNAVOIDABLE not in reason
    if has_untagged_video(job) or left_out_any_frame or any(part in reason for part in _WHOLE_CLIP_FAILURES):
        return True
    if lacks_frame_numbers(job, facts):  # positions were taken for the numbers of the frames
        definition = registry.find(metric)
        is_plain_mean = definition.single_frames and definition.needs != "input" and not registry.selects_frames(metric)
        if not is_plain_mean or facts["frames"] < len(job.numbers):
            return True
    with contextlib.suppress(OSError, ValueError):  # every clip was rounded to 8 bits
        return "high_bit_depth" not in facts and any(
            map(has_high_bit_depth, filter(None, (job.output, job.reference, job.lq)))
        )
    return False


def lacks_frame_numbers(job: ClipJob, facts: Mapping[str, Any]) -> bool:
    """Return whether a stored score of a clip with gaps cannot say to which frames its values belong."""
    return bool(job.numbers) and "frame_numbers" not in facts
