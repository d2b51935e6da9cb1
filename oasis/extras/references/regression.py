"""The regression test: do new videos differ from their references by more than noise, per prompt and overall?"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np
from jaxtyping import Float

from oasis.core.runs.formatting import counted, list_names
from oasis.errors import UserError
from oasis.extras.references import noise, runs
from oasis.extras.references.arrays import RANGE
from oasis.extras.references.attention import Trace, first_difference, read_trace
from oasis.extras.references.distances import (
    DISTANCE_KINDS,
    OPACITY_KINDS,
    DistanceKind,
    log_distances,
    opacity_distances,
)
from oasis.extras.references.localisation import ChangeLocation, describe_change, locate_change
from oasis.extras.references.noise import Answer
from oasis.extras.references.sketch import Sketch

STATUSES: dict[Answer, int] = {"noise": 0, "changed": 1, "too few references": 2}
"""Exit codes, matching those of `oasis verify` for same, worse and cannot tell."""
_WORST_FIRST: tuple[Answer, ...] = ("changed", "too few references", "noise")
OVERSHOOT_TIMES, OVERSHOOT_LEVELS = 3.0, 3.0
"""Values may exceed their range by so many times the largest excess of any reference, plus so many grey levels."""
METADATA_LABELS = {
    "bits of a sample": "bit depth",
    "range of levels": "colour range",
    "shape of a pixel": "pixel aspect ratio",
    "sound": "audio",
}
"""Display names of the properties whose keys, which are stored in sketches, are not the standard terms."""


@dataclass(frozen=True, kw_only=True)
class Finding:
    """The test result for the new video of one prompt.

    `references` counts distinct references, and `more` is the number of additional ones needed. `times` is the new
    video's distance from the references, relative to their distance from each other, for each of `DISTANCE_KINDS`;
    `deviations` is the same in standard deviations. `why` explains the answer, `location` is where a change begins, and
    `layer` is the first attention call that differs.
    """

    prompt: str
    answer: Answer
    references: int
    why: str
    more: int = 0
    times: Mapping[str, float] = field(default_factory=dict)
    deviations: Mapping[str, float] = field(default_factory=dict)
    location: ChangeLocation | None = None
    layer: str = ""
    notes: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.prompt}: {self.answer}{f': record {self.more} more' if self.more else ''}; {self.why}"

    def record(self) -> dict[str, Any]:
        """Return the finding as a JSON-serializable dict."""
        change = self.location
        begins = change and {"first_frame": change.first, "last_frame": change.last, "region": change.region}
        return {
            "prompt": self.prompt,
            "answer": self.answer,
            "references": self.references,
            "more": self.more,
            "text": str(self),
            "times": {kind: round(times, 3) for kind, times in self.times.items()},
            "deviations": {kind: round(deviation, 3) for kind, deviation in self.deviations.items()},
            "begins": begins,
            "first_layer": self.layer,
            "notes": list(self.notes),
        }


@dataclass(frozen=True, kw_only=True)
class Report:
    """The findings of all prompts, and the answer for all together."""

    findings: list[Finding]
    answer: Answer
    why: str

    @property
    def status(self) -> int:
        """The exit status."""
        return STATUSES[self.answer]

    def __str__(self) -> str:
        return f"{self.answer}: {self.why}"


@dataclass(frozen=True, kw_only=True)
class SketchedPrompt:
    """A prompt with the sketches of its runs; `names` are the names of the references.

    `traces` holds the attention traces of the references, then that of the new run; it is empty if the new run has
    none.
    """

    name: str
    references: Sequence[Sketch]
    names: Sequence[str]
    new: Sketch
    traces: Sequence[Trace] = ()


def read_prompt(prompt: runs.Prompt) -> SketchedPrompt:
    """Read the runs of a prompt."""
    traces = [runs.trace_beside(path) for path in (*prompt.references, prompt.new)]
    references, new = runs.sketch_together(prompt.references, prompt.new)
    return SketchedPrompt(
        name=prompt.name,
        references=references,
        names=[str(path) for path in prompt.references],
        new=new,
        traces=[read_trace(path) for path in traces if path.exists()] if traces[-1].exists() else (),
    )


def evaluate_prompts(prompts: Sequence[SketchedPrompt], kinds: Mapping[str, DistanceKind] = DISTANCE_KINDS) -> Report:
    """Judge each prompt and all prompts together. Raises `UserError` if a prompt's references differ in size.

    `kinds` are the distances to use: `DISTANCE_KINDS`, optionally followed by others.
    """
    among = [_among_references(prompt, kinds) for prompt in prompts]
    findings = [_make_evaluator(prompt, among, number, kinds)(prompt.new) for number, prompt in enumerate(prompts)]
    answer, why = _overall_answer(findings, kinds)
    return Report(findings=findings, answer=answer, why=why)


def prompt_evaluator(prompt: SketchedPrompt, others: Sequence[SketchedPrompt] = ()) -> Callable[[Sketch], Finding]:
    """Return a function that judges any new run of a prompt, as `evaluate_prompts` does beside other prompts."""
    among = [_among_references(other, DISTANCE_KINDS) for other in (prompt, *others)]
    return _make_evaluator(prompt, among, 0, DISTANCE_KINDS)


def _among_references(prompt: SketchedPrompt, kinds: Mapping[str, DistanceKind]) -> Float[np.ndarray, "n n kinds"]:
    distance = partial(log_distances, kinds=kinds)
    return noise.measure_distances(_without_copies(prompt), None, distance, len(kinds)).among


def _make_evaluator(
    prompt: SketchedPrompt,
    among: Sequence[Float[np.ndarray, "n n kinds"]],
    number: int,
    kinds: Mapping[str, DistanceKind],
) -> Callable[[Sketch], Finding]:
    """Return the judge for a prompt. `among` has every prompt's reference distances, this one's at `number`."""
    references = _without_copies(prompt)
    prior = noise.estimate_prior(among, number, noise.default_prior(kinds))

    def evaluate(new: Sketch) -> Finding:
        to = [log_distances(sketch, new, kinds) for sketch in references if _size(sketch) == _size(new)]
        distances = noise.Distances(among[number], np.array(to).reshape(-1, len(kinds)))
        return _evaluate_prompt(replace(prompt, new=new), references, distances, prior, kinds)

    return evaluate


def _without_copies(prompt: SketchedPrompt) -> list[Sketch]:
    """Return the distinct references. Raises `UserError` if they differ in size."""
    for name, sketch in zip(prompt.names, prompt.references, strict=True):
        if _size(sketch) != _size(prompt.references[0]):
            raise UserError(
                f"{name} has {_describe_size(sketch)}, but {prompt.names[0]} has "
                f"{_describe_size(prompt.references[0])}; all references of a prompt must have the same size and "
                "length"
            )
    return list({sketch.sha256: sketch for sketch in prompt.references}.values())


def _size(run: Sketch) -> tuple[Any, ...]:
    return *run.shape, run.latent


def _describe_size(run: Sketch) -> str:
    frames, height, width, channels = run.shape
    kind = "" if channels == 3 else " in grey"
    if run.latent:
        kind = f" latents of {channels} channels"
    return f"{counted(frames, 'frame')} of {width}x{height}{kind}"


def _evaluate_prompt(
    prompt: SketchedPrompt,
    references: Sequence[Sketch],
    distances: noise.Distances,
    prior: noise.Prior,
    kinds: Mapping[str, DistanceKind],
) -> Finding:
    """Judge a prompt by size, then metadata, then colour and alpha, of which the worse result counts."""
    changed = Finding(prompt=prompt.name, answer="changed", references=len(references), why="")
    if not references:
        return replace(changed, answer="too few references", why="it has no references", more=noise.MIN_REFERENCES)
    new, first = prompt.new, references[0]
    if _size(new) != _size(first):
        same_frames = new.shape[1:] == first.shape[1:] and new.latent == first.latent
        location = locate_change(references, new) if same_frames else None
        begins = f"; it differs {location}" if location else ""
        why = f"it has {_describe_size(new)}, but the references have {_describe_size(first)}{begins}"
        return replace(changed, why=why, location=location)
    if differences := metadata_differences(prompt.references, new):
        return replace(changed, why="; ".join(differences))
    colours = _evaluate_distances(prompt, references, distances, prior, kinds)
    colours = replace(colours, notes=(*colours.notes, *not_compared(prompt.references, new)))
    opacity = _evaluate_opacity(prompt)
    if opacity and _WORST_FIRST.index(opacity.answer) < _WORST_FIRST.index(colours.answer):
        why = f"its alpha channel: {opacity.why}"
        return replace(colours, answer=opacity.answer, why=why, more=opacity.more, location=opacity.location)
    return colours


def _evaluate_opacity(prompt: SketchedPrompt) -> Finding | None:
    """Judge the alpha channel as a grey video; return None unless the run and a reference both have one."""
    known = [
        (name, sketch.opacity) for name, sketch in zip(prompt.names, prompt.references, strict=True) if sketch.opacity
    ]
    if prompt.new.opacity is None or not known:
        return None
    names, references = zip(*known, strict=True)
    alpha = SketchedPrompt(name=prompt.name, references=references, names=names, new=prompt.new.opacity)
    different = _without_copies(alpha)
    distances = noise.measure_distances(different, alpha.new, opacity_distances, len(OPACITY_KINDS))
    prior = noise.estimate_prior([distances.among], 0, noise.default_prior(OPACITY_KINDS))
    return _evaluate_distances(alpha, different, distances, prior, OPACITY_KINDS)


def _evaluate_distances(
    prompt: SketchedPrompt,
    references: Sequence[Sketch],
    distances: noise.Distances,
    prior: noise.Prior,
    kinds: Mapping[str, DistanceKind],
) -> Finding:
    """Judge a run by its distances, given that its size and metadata match the references."""
    count = len(references)
    notes = list(_odd_references(prompt, references, distances.among, prior))
    if copies := len(prompt.references) - count:
        notes.append(f"{copies} of its references are duplicates and do not count towards the noise estimate")
    finding = Finding(prompt=prompt.name, answer="noise", references=count, why="", notes=tuple(notes))
    for name, sketch in zip(prompt.names, prompt.references, strict=True):
        if sketch.sha256 == prompt.new.sha256:
            return replace(finding, why=f"identical to {name}")
    score = noise.score_video(distances, prior)
    times = dict(zip(kinds, score.times.tolist(), strict=True))
    deviations = dict(zip(kinds, score.deviations.tolist(), strict=True))
    finding = replace(finding, times=times, deviations=deviations)
    kind = max(deviations, key=deviations.__getitem__)
    known = "its only reference" if count == 1 else f"its {count} references"
    usually = "is typical" if count == 1 else "they are from each other"
    far = f"{times[kind]:.1f} times as far from {known} as {usually}, in {kinds[kind].what}"
    if deviations[kind] > noise.SURE:
        return _with_change(replace(finding, why=far), prompt, references, kind)
    if count < noise.MIN_REFERENCES:
        why = f"the noise level cannot be estimated from {known}"
        return replace(finding, answer="too few references", why=why, more=noise.MIN_REFERENCES - count)
    if deviations[kind] > noise.DOUBTFUL:
        return replace(finding, answer="too few references", why=f"{far}, which may be noise", more=score.more)
    return replace(finding, why=f"at most {far}")


def _with_change(finding: Finding, prompt: SketchedPrompt, references: Sequence[Sketch], kind: str) -> Finding:
    """Mark a finding as changed, adding what differs, where, and the first differing layer."""
    location = locate_change(references, prompt.new)
    what = describe_change(references, prompt.new, kind, location)
    layer = first_difference(prompt.traces[:-1], prompt.traces[-1]) if prompt.traces else ""
    parts = [f"{finding.why} ({what})" if what else finding.why, str(location)]
    if layer:
        parts.append(f"attention differs from {layer} on")
    return replace(finding, answer="changed", why="; ".join(parts), location=location, layer=layer)


def _odd_references(
    prompt: SketchedPrompt, references: Sequence[Sketch], among: Any, prior: noise.Prior
) -> Iterator[str]:
    """Yield a warning for each reference that is an outlier among the others."""
    if len(references) <= noise.MIN_REFERENCES:
        return
    names = {sketch.sha256: name for name, sketch in zip(prompt.names, prompt.references, strict=True)}
    for sketch, score in zip(references, noise.score_references(among, prior), strict=True):
        if score.deviations.max() > noise.SURE:
            times = score.times[int(np.argmax(score.deviations))]
            yield (
                f"{names[sketch.sha256]} is {times:.1f} times as far from the other references as they are from each "
                "other; remove it unless you know that the run is good"
            )


def _overall_answer(findings: Sequence[Finding], kinds: Mapping[str, DistanceKind]) -> tuple[Answer, str]:
    """Return the overall answer; small changes may be significant only across all prompts."""
    by_answer = {answer: [finding.prompt for finding in findings if finding.answer == answer] for answer in STATUSES}
    prompts = counted(len(findings), "prompt")
    if changed := by_answer["changed"]:
        verb = "differs" if len(changed) == 1 else "differ"
        return "changed", f"{len(changed)} of {prompts} {verb} by more than noise ({list_names(changed, 6)})"
    if kind := _pooled_change(findings, kinds):
        return "changed", f"no single prompt differs by more than noise, but together they do, in {kind.what}"
    if few := by_answer["too few references"]:
        more = max(finding.more for finding in findings)
        return "too few references", f"record {counted(more, 'more reference')} for {list_names(few, 6)}"
    is_single = len(findings) == 1
    if not any(finding.deviations for finding in findings):
        return "noise", f"{prompts} {'is' if is_single else 'are'} identical to a reference"
    verb = "differs" if is_single else "differ"
    return "noise", f"{prompts} {verb} from the references no more than the references differ from each other"


def _pooled_change(findings: Sequence[Finding], kinds: Mapping[str, DistanceKind]) -> DistanceKind | None:
    """Return the most significant distance pooled over prompts with enough references, or None if all are noise."""
    scored = [
        list(finding.deviations.values())
        for finding in findings
        if finding.deviations and finding.references >= noise.MIN_REFERENCES
    ]
    if len(scored) < 2:
        return None
    together = np.sum(scored, axis=0) / math.sqrt(len(scored))
    return list(kinds.values())[int(together.argmax())] if together.max() > noise.SURE else None


def metadata_differences(references: Sequence[Sketch], new: Sketch) -> list[str]:
    """Return a sentence for each metadata property that matches none of the references; any is a change."""
    sentences = []
    for name, value in new.form.items():
        known = sorted({run.form[name] for run in references if name in run.form})
        if known and value not in known:
            sentences.append(f"{METADATA_LABELS.get(name, name)}: {value} (references: {' or '.join(known)})")
    usual = [run.overshoot for run in references if RANGE in run.form]
    if usual and new.overshoot > OVERSHOOT_TIMES * max(usual) + OVERSHOOT_LEVELS:
        sentences.append(
            f"its values lie up to {new.overshoot / 255:.0%} outside the range {new.form[RANGE]}, compared with "
            f"{max(usual) / 255:.0%} for the references"
        )
    return sentences


def not_compared(references: Sequence[Sketch], new: Sketch) -> Iterator[str]:
    """Yield a note for each part of a run that the comparison does not cover."""
    if new.opacity and not any(run.form for run in references):
        yield ("its alpha channel is not compared, because the references have no record of one; record them again")
    if new.form.get("sound", "none") != "none":
        yield "only the channels and sample rate of its audio are compared, not the content"
