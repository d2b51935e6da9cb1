"""Key frames in the analysis: variants of the frames axis with their controls, and a last step of the reduced model.

They are scored and timed on the whole frames that verify a model, because the video decides what they save.
"""

import functools
import math
import statistics
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor

from oasis.core.runs.user_code import describe_error
from oasis.data.video.tensors import from_network, to_network
from oasis.errors import UserError
from oasis.networks import key_frames
from oasis.networks.keyframes.selection import MIN_SIDE
from oasis.networks.keyframes.settings import SELF_FITTING, KeyFrameSettings
from oasis.networks.reduced import recipe
from oasis.networks.reduced.steps import Step
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.executing.execution import Result
from oasis.redundancy.executing.timing import Runnable, Timing
from oasis.redundancy.inputs import samples
from oasis.redundancy.inputs.samples import Frames, Sample
from oasis.redundancy.options import Tolerance
from oasis.redundancy.quality import is_within
from oasis.redundancy.ranking.axis import IMPORTANCE, Variant
from oasis.redundancy.reducing import fresh_process, verification
from oasis.redundancy.reducing.fresh_process import Upscaled
from oasis.redundancy.reducing.reduction import ACCEPTED, Candidate, Reducer, describe_rejection
from oasis.redundancy.reducing.search import UNCHANGED, key_of
from oasis.redundancy.reducing.verification import HELD_OUT

NAME = "key frames"
LEVELS = (1.0, 0.5, 0.2)
"""The `tolerance` of the settings that are tried, until one passes."""
CONTROLS = {"repeat": "the last output repeated", "bicubic": "bicubic upscaling"}
"""What the controls show between the same key frames, by their `selection`."""
MAX_COMPUTED = 0.95
"""Key frames that leave a larger share to the network are neither timed nor handed over."""
_FAILURES = (RuntimeError, ValueError, AssertionError, UserError, MemoryError)


@dataclass(frozen=True)
class KeyFrameOutcome:
    """What key frames do for a model.

    Attributes:
        variants: The original with key frames, from the mildest variant to the strongest, and the controls.
        accepted: The reduced model with key frames, if it passed verification and is faster.
        rejected: Those that did not, with the reason.
        note: Why there are no variants, or what the user can do.
    """

    variants: Sequence[tuple[Variant, Result]] = ()
    accepted: Candidate | None = None
    rejected: Sequence[tuple[Candidate, str]] = ()
    note: str = ""


@dataclass
class KeyFrameSearch:
    """Tries key frames on the original, and then on top of the reduced model.

    Attributes:
        reducer: Has made the reduced model.
    """

    reducer: Reducer

    def run(self, best: Candidate | None, tolerance: Tolerance) -> KeyFrameOutcome:
        """Return the variants, and `best` with key frames; that needs a folder, so a model with a `spec`."""
        if not any(len(clip.lq) > 2 and min(clip.lq.shape[2:]) >= MIN_SIDE for clip in self._clips):
            return KeyFrameOutcome(note="key frames need clips of at least three frames")
        try:
            variants, levels = self._variants(tolerance)
            if not levels or self._unsuitable or self.reducer.loaded.spec is None:
                return KeyFrameOutcome(variants, note=self._advice(tolerance, passed=bool(levels)))
            accepted, rejected = self._search(best, levels, tolerance)
        except _FAILURES as error:
            return KeyFrameOutcome(note=f"key frames failed ({describe_error(error)[:200]})")
        finally:
            self.reducer.release()
        return KeyFrameOutcome(variants, accepted, rejected, self._advice(tolerance, passed=True))

    @cached_property
    def _unsuitable(self) -> str | None:
        return key_frames.unsuitable_reason(self.reducer.network.model)

    @cached_property
    def _clips(self) -> list[Sample]:
        return self.reducer.verifier.usable(HELD_OUT)

    def _advice(self, tolerance: Tolerance, *, passed: bool) -> str:
        verifier = self.reducer.verifier
        if not (verifier.has_gt or (verifier.lpips_device and tolerance.min_psnr is None)):
            return "by PSNR to the original a gain counts as a loss; judge key frames by self-distances, or with --gt"
        if passed and self._unsuitable:
            return f"the reduced model computes every frame, because {self._unsuitable}"
        if passed and self.reducer.loaded.spec is None:
            return "a module in memory gets no reduced folder; use oasis.load_model(module, key_frames=True)"
        if samples.are_builtin(verifier.held_out.lq, verifier.held_out.gt):
            return "the built-in clips have synthetic motion; pass your own clips as --gt to judge key frames"
        return ""

    def _variants(self, tolerance: Tolerance) -> tuple[list[tuple[Variant, Result]], Sequence[float]]:
        """Return the executed variants, and the levels from the strongest one that passes on."""
        variants, levels = list[tuple[Variant, Result]](), LEVELS[: 1 if self._unsuitable else None]
        while levels:
            variants.insert(0, self._variant(levels[0], IMPORTANCE))
            result = variants[0][1]
            if result["flops_ratio"] > MAX_COMPUTED:
                levels = ()
            elif is_within(mean_scores(result["clips"]), tolerance):
                break
            levels = levels[1:]
        if (named := variants[0][0]).level < MAX_COMPUTED:
            timing = self._timing(UNCHANGED.variant, 0, named.steps[0], final=False)
            variants[0] = named, variants[0][1] | {"timing": timing}
            level, scored = named.steps[0].settings["tolerance"], variants[0][1]["clips"]
            variants += [self._variant(level, control, scored) for control in CONTROLS]
        return variants, levels

    def _variant(self, level: float, selection: str, scored: Sequence[Any] = ()) -> tuple[Variant, Result]:
        settings, reducer = replace(SELF_FITTING, tolerance=level), self.reducer

        def upscale(clip: Sample) -> Upscaled:
            if selection == IMPORTANCE:
                return self._upscale(clip, settings)
            computed = next(row["frames"]["computed"] for row in scored if row["clip"] == clip.name)
            return _control(clip.lq, reducer.verifier.original_frames(clip), torch.tensor(computed) == 1, selection)

        def score() -> dict[str, Any]:
            compare = functools.partial(reducer.verifier.compare, with_lpips=selection == IMPORTANCE)
            return {"clips": [compare(clip, upscale(clip)) for clip in self._clips]}

        key = {"clips": reducer.verifier.key, "selection": selection, **asdict(settings)}
        clips = reducer.cache.record("key-frame-variant", score, **key)["clips"]
        share = computed_share(clips)
        between = f", {CONTROLS[selection]} between them" if selection in CONTROLS else ""
        variant = Variant(
            axis="frames",
            name=NAME,
            level=round(share, 4),
            description=f"key frames, with the network on {100 * share:.0f} % of the frames{between}",
            steps=(Step("frames", settings=asdict(settings)),),
            selection=selection,
        )
        return variant, {"flops_ratio": share, "clips": clips}

    def _upscale(self, clip: Sample, settings: KeyFrameSettings) -> Upscaled:
        network = self.reducer.network
        with network.scoring_deployment.installed(network.model):
            return fresh_process.upscale(network.model, clip.lq, network.options.device, key_frames=settings)

    def _search(
        self, best: Candidate | None, levels: Sequence[float], tolerance: Tolerance
    ) -> tuple[Candidate | None, list[tuple[Candidate, str]]]:
        base, rejected = best or self.reducer.saved(UNCHANGED.variant, 0), list[tuple[Candidate, str]]()
        overhead = self._overhead(base)
        for level in levels:
            candidate = self._verified(base, replace(SELF_FITTING, tolerance=level, overhead=overhead))
            used = verification.largest_share_used(candidate.verification, tolerance)
            if used <= ACCEPTED and computed_share(candidate.result["clips"]) <= MAX_COMPUTED:
                timing = self._timing(base.variant, base.finetune, candidate.variant.steps[-1], final=True)
                candidate = replace(candidate, result=candidate.result | {"timing": timing})
                if self.reducer.timer.is_faster("the model with key frames", timing["time_ratio_every_frame"]):
                    return candidate, rejected
            rejected.append((candidate, describe_rejection(candidate, tolerance)))
            if not ACCEPTED < used < math.inf:  # more key frames would neither mend it nor be faster
                break
        return None, rejected

    def _overhead(self, base: Candidate) -> float:
        """Measure what a transferred frame costs beside this model, so that only those that save time are chosen."""
        reducer = self.reducer

        def measure() -> dict[str, Any]:
            runnable = self._runnable(base.variant, base.finetune)
            overhead = reducer.timer.key_frame_overhead(runnable, [clip.lq for clip in self._clips])
            return {"overhead": SELF_FITTING.overhead if overhead is None else overhead}

        key = {"model": key_of(base.variant, base.finetune), "clips": reducer.verifier.key}
        return float(reducer.cache.record("key-frame-overhead", measure, **key, **reducer.timer.key)["overhead"])

    def _runnable(self, variant: Variant, finetune: int) -> Runnable:
        if variant.steps:
            return self.reducer.runnable(variant, finetune)
        return Runnable(self.reducer.network.model, self.reducer.timer.lossless)

    def _verified(self, base: Candidate, settings: KeyFrameSettings) -> Candidate:
        reducer, device = self.reducer, self.reducer.network.options.device
        add = functools.partial(recipe.update_recipe, key_frames=asdict(settings))
        folder = reducer.saver.extend(base.folder, add, **asdict(settings))

        def verify() -> verification.Verification:
            reducer.release()
            upscale = functools.partial(fresh_process.upscale_in_new_process, folder.path, device=device)
            return reducer.verifier.verify(upscale)

        key = {"files": folder.hashes, "clips": reducer.verifier.key, "openvino": reducer.timer.openvino}
        record = reducer.cache.record("verified", verify, **key)
        clips = verification.rows_of(record, HELD_OUT)
        flops = base.result["flops_ratio"] * computed_share(clips)
        variant = replace(
            base.variant,
            level=round(1 - flops, 4),
            description=f"{base.variant.description}, {NAME}" if base.variant.steps else NAME,
            steps=(*base.variant.steps, Step("frames", settings=asdict(settings))),
        )
        result = {"flops_ratio": flops, "clips": clips, "timing": {}}
        return replace(base, variant=variant, result=result, verification=record, folder=folder)

    def _timing(self, variant: Variant, finetune: int, step: Step, *, final: bool) -> Timing:
        """Time a model with key frames on the held-out clips, against itself on every frame."""
        reducer, settings = self.reducer, KeyFrameSettings(**step.settings)

        def compute() -> Timing:
            runnable = self._runnable(variant, finetune)
            return reducer.timer.compare_on_clips(runnable, [clip.lq for clip in self._clips], settings, final=final)

        key = {"model": key_of(variant, finetune), "clips": reducer.verifier.key, "final": final, **step.settings}
        return reducer.cache.record("key-frame-time", compute, **key, **reducer.timer.key)


def computed_share(clips: Sequence[Any]) -> float:
    """Return the share of all frames of some scored clips that went through the network."""
    shares = [share for clip in clips for share in clip["frames"]["computed"]]
    return statistics.fmean(shares) if shares else math.nan


def _control(lq: Frames, original: Frames, is_key: Tensor, selection: str) -> Upscaled:
    """Return the original's output for the key frames, and something cheap between them."""
    frames = original.clone()
    for number in (~is_key).nonzero().flatten().tolist():
        enlarged = F.interpolate(to_network(lq[number, None]), frames.shape[2:], mode="bicubic")[0]
        frames[number] = frames[number - 1] if selection == "repeat" else from_network(enlarged)
    return Upscaled(frames, is_key.double())
