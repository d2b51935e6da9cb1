"""The int8 file for TensorRT, which needs zero points of 0. Its quality is verified on the CPU, and it is not timed."""

import functools
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from torch import nn

from oasis.core import files
from oasis.errors import UserError, one_line
from oasis.networks.deploy.deployment import OPENVINO, Deployment
from oasis.networks.inference import forward_clip
from oasis.networks.reduced.graphs import FLOAT_FILE, frame_graph
from oasis.redundancy.executing import exporting
from oasis.redundancy.executing.timing import Runnable
from oasis.redundancy.inputs.samples import Frames
from oasis.redundancy.options import Tolerance
from oasis.redundancy.ranking import static_int8
from oasis.redundancy.reducing import fresh_process, verification
from oasis.redundancy.reducing.reduction import ACCEPTED, TARGET, Candidate, Reducer
from oasis.redundancy.reducing.saving import check_graphs, probe_of
from oasis.redundancy.reducing.search import INT8, Change, key_of
from oasis.redundancy.reducing.verification import Verification

FILE = "model-tensorrt-int8.onnx"
OPSET = 19
"""The oldest whose quantisation takes float16, to which vs-mlrt converts the whole file under `fp16=True`."""
MIN_SHARE = 0.5
"""The file is made if convolutions that int8 speeds up have at least this share of the FLOPs."""
STEP_BACK = 3
"""If the first level of int8 fails verification, the one that is so many levels milder is tried."""


@dataclass(frozen=True)
class TensorRTFile:
    """A verified file in the cache, or the `reason` why there is none."""

    path: Path | None = None
    description: str = ""
    verification: Verification | None = None
    reason: str = ""

    def checked_bytes(self) -> bytes:
        """Return the file; raise UserError unless it is still the one that was verified."""
        assert self.path is not None and self.verification is not None
        if files.sha256(self.path) != self.verification["sha256"]:
            raise UserError(f"{self.path} has changed since it was verified; run the analysis again")
        return self.path.read_bytes()


def make_file(reducer: Reducer, best: Candidate | None, tolerance: Tolerance) -> TensorRTFile | None:
    """Quantise the reduced model by TensorRT's rules; None if int8 was not analysed, or if there is no float file."""
    if best is None or FLOAT_FILE not in best.folder.hashes or "precision" not in reducer.plans:
        return None
    search, total = reducer.proposals, reducer.network.count.total
    levels = search.families(lambda _: True).get(INT8, [])
    quantized = sum(reducer.network.flops[name] for name in levels[0].steps[0].units) if levels else 0
    if quantized < MIN_SHARE * total or not total:
        return TensorRTFile(reason="less than half of the FLOPs are in convolutions that int8 speeds up")
    search.rejected_times.clear()
    proposals = search.propose(INT8, levels, [], tolerance, TARGET, 0)
    first = levels.index(proposals[0].precision) if proposals else len(levels)
    reason = "int8 is not within the tolerance"
    for level in levels[first::STEP_BACK][:2]:
        try:
            file = _verified(reducer, best, level, tolerance)
        except (RuntimeError, MemoryError) as error:
            return TensorRTFile(reason=f"it failed ({one_line(error, 200)})")
        finally:
            reducer.release()
        assert file.verification is not None
        used, phrase = verification.tightest_limit(file.verification, tolerance)
        if used <= ACCEPTED:
            return file
        reason = f"it {phrase}"
    return TensorRTFile(reason=reason)


def export_file(model: nn.Module) -> bytes:
    """Return the graph of a model with symmetric int8 layers."""
    import onnx.version_converter

    graph = onnx.load_from_string(exporting.export_frame(model))
    return bytes(onnx.version_converter.convert_version(graph, OPSET).SerializeToString())


def _verified(reducer: Reducer, best: Candidate, level: Change, tolerance: Tolerance) -> TensorRTFile:
    pruned = replace(best.variant, steps=tuple(step for step in best.variant.steps if step.axis != "precision"))
    network, layers = reducer.network, sorted(level.steps[0].units)

    def write(path: Path) -> None:
        model = reducer.build(pruned, best.finetune)
        static_int8.attach_int8(network, model, layers, symmetric=True)
        content = export_file(model.cpu())
        simulated = forward_clip(model, probe_of(network).cpu())
        static_int8.detach_int8(model)
        check_graphs(network, Runnable(model, Deployment(OPENVINO, [frame_graph(model, content)]), simulated))
        path.write_bytes(content)

    def upscale(clips: Sequence[Frames]) -> Iterator[fresh_process.Upscaled]:
        model = network.copy().cpu()  # the graph replaces all of its layers
        with Deployment(OPENVINO, [frame_graph(model, path.read_bytes())]).installed(model):
            yield from (fresh_process.upscale(model, lq, "cpu") for lq in clips)

    def verify(*groups: str) -> Verification:
        compute = functools.partial(reducer.verifier.verify, upscale, groups)
        return reducer.cache.record("verified", compute, groups=groups, **key) | {"sha256": digest}

    path = reducer.cache.file("tensorrt", write, model=key_of(pruned, best.finetune), layers=layers, opset=OPSET)
    digest = files.sha256(path)
    key = {"files": digest, "clips": reducer.verifier.key, "openvino": reducer.timer.openvino}
    record = verify(verification.SMOOTH)  # these clips are short, and rounding fails on them first
    if not ACCEPTED < verification.largest_share_used(record, tolerance) < math.inf:
        record = verify()
    return TensorRTFile(path, level.description, record)
