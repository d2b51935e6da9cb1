"""Combine the per-metric tests of `equivalence` into one verdict on a variant and its baseline."""

import math
import re
import statistics
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Literal

import numpy as np

from oasis.errors import UserError
from oasis.score import comparability, intervals, registry
from oasis.score.comparability import Reason, ScoreTable
from oasis.score.equivalence import (
    MAX_CLIPS,
    RESERVED_CLIPS,
    Answer,
    Verdict,
    answers_from_losses,
    count_clips,
    equivalence_test,
    margin_of,
    reserves_for_unseen_clips,
    with_unit,
)

Against = Literal["truth", "repeat", "base"]
"""What the scores compare with: a ground truth, or the baseline itself, with or without a second run of it."""
TwoTables = tuple[ScoreTable, ScoreTable]
Losses = dict[str, dict[str, float]]
"""How much worse a variant is, by metric and clip."""
STATUSES = {"same": 0, "better": 0, "worse": 1, "cannot tell": 2, "not comparable": 3}


@dataclass(frozen=True, kw_only=True)
class ClipPlan:
    """The number of clips that shows equivalence with 80 % power, or None if it exceeds `MAX_CLIPS`.

    `spread` is the standard deviation of per-clip losses.
    """

    measure: str
    margin: float
    spread: float
    clips: int | None

    def __str__(self) -> str:
        margin, spread = (with_unit(self.measure, number) for number in (self.margin, self.spread))
        clips = self.clips or f"more than {MAX_CLIPS:,}"
        return (
            f"{self.measure}: {clips} clips for a margin of {margin}, if per-clip differences have a standard "
            f"deviation of {spread}"
        )


def plan_clips(margins: Mapping[str, float], pilots: Sequence["Comparison"] = ()) -> list[ClipPlan]:
    """Return how many clips a comparison takes, by the spread in pilots or, without them, in published comparisons."""
    if not pilots:
        return _plan_by_published_spreads(margins)
    losses = [(verdict.measure, np.array(verdict.losses)) for pilot in pilots for verdict in pilot.verdicts]
    if not losses or min(len(values) for _, values in losses) < intervals.MIN_CLIPS:
        raise UserError(
            f"--plan: estimating the variance needs at least {intervals.MIN_CLIPS} comparable clips and a metric "
            "with a margin"
        )
    plans = []
    for name, values in losses:
        reserve = float(np.add(*reserves_for_unseen_clips(values[None])).max())
        plans.append(_plan(name, margins, float(values.std(ddof=1)), reserve, len(pilots)))
    return plans


def _plan_by_published_spreads(margins: Mapping[str, float]) -> list[ClipPlan]:
    names = [registry.parse_names(name)[0] for name in margins or ("psnr", "ssim", "lpips")]
    known = {name: spread for name in names if (spread := registry.find(name).spread)}
    if missing := set(names) - known.keys():
        raise UserError(
            f"--plan: no published variance is known for {', '.join(missing)}; pass BASE and FAST with a few clips"
        )
    # The largest of a few dozen losses is about 2.5 standard deviations from the mean.
    return [_plan(name, margins, spread, 2.5 * RESERVED_CLIPS * spread, 1) for name, spread in known.items()]


def _plan(metric: str, margins: Mapping[str, float], spread: float, reserve: float, arms: int) -> ClipPlan:
    margin = margin_of(metric, margins) or 0.0
    return ClipPlan(measure=metric, margin=margin, spread=spread, clips=count_clips(spread, margin, reserve, arms))


@dataclass(frozen=True, kw_only=True)
class Comparison:
    """The result of comparing a variant with its baseline.

    Attributes:
        base: The name of the baseline.
        fast: The name of the variant.
        against: What both were scored against.
        reasons: Why the scores may not be comparable.
        verdicts: The equivalence test of each metric.
        others: Sentences about the metrics that have no margin.
        identical: Whether the outputs are pixel-identical.
        judged: Whether the exit status reflects the answer, or only whether the scores are comparable.
    """

    base: str
    fast: str
    against: Against
    reasons: list[Reason]
    verdicts: list[Verdict]
    others: list[str]
    identical: bool = False
    judged: bool = True

    @property
    def comparable(self) -> str:
        """Return whether the scores may be compared at all: comparable, unknown or different."""
        return comparability.summarize(self.reasons)

    @property
    def answer(self) -> Answer:
        """The overall answer: the first of "worse", "cannot tell" and "better" that any metric gives, else "same".

        If the baseline itself is the reference, a difference from it does not imply "worse".
        """
        answers = {verdict.answer for verdict in self.verdicts}
        if self.comparable == "different" or not (answers or self.identical):
            return "cannot tell"
        order: tuple[Answer, ...] = ("worse", "cannot tell", "better")
        answer: Answer = "same" if self.identical else next((answer for answer in order if answer in answers), "same")
        if self.against == "base" and answer != "same":
            return "cannot tell"
        return "same" if self.against == "repeat" and answer == "better" else answer

    @property
    def status(self) -> int:
        """Return the exit status, one of `STATUSES`; 0 for comparable scores that are not `judged`."""
        if self.comparable == "different":
            return STATUSES["not comparable"]
        return STATUSES[self.answer] if self.judged else 0

    def __str__(self) -> str:
        deciding = ", ".join(verdict.measure for verdict in self.verdicts if verdict.answer == self.answer)
        if self.comparable == "different":
            return f"not comparable: {next(reason.text for reason in self.reasons if reason.kind == 'different')}"
        if self.identical:
            return f"same: {self.fast} is identical to {self.base}, bit for bit"
        if self.answer == "same":
            return f"same: {self.fast} is as good as {self.base}"
        if self.answer != "cannot tell":
            return f"{self.answer}: {self.fast} is {self.answer} than {self.base} by {deciding}"
        if self.against == "base" and any(verdict.answer in ("worse", "better") for verdict in self.verdicts):
            return (
                f"cannot tell: {self.fast} does not look like {self.base}; pass the ground truth (--gt GT) to see "
                f"which is better, or a second run of {self.base} with another dense kernel or seed (--again BASE2) "
                "to measure run-to-run noise"
            )
        if not self.verdicts:
            return "cannot tell: none of the common metrics has a margin; set one, such as --margin psnr=0.1"
        hardest = max(
            self.verdicts,
            key=lambda verdict: (verdict.answer == self.answer, verdict.clips < 2, verdict.more or MAX_CLIPS),
        )
        question = f"whether {self.fast} is as good as {self.base} by {deciding}"
        return f"cannot tell {question}; that needs {hardest.clips_advice}"

    def lines(self) -> Iterator[str]:
        """Yield a sentence on every metric, and the answer."""
        verdicts = [] if self.identical else self.verdicts
        for verdict in verdicts:
            sentence = str(verdict).replace("worse", "different") if self.against == "base" else str(verdict)
            yield f"{self._describe_loss(verdict)}: {sentence}"
        yield from self.others
        yield str(self)

    def record(self) -> dict[str, Any]:
        """Return the comparison as JSON-serialisable data, with None in place of NaN."""
        verdict_rows = [
            {name: None if value != value else value for name, value in asdict(verdict).items() if name != "losses"}
            for verdict in self.verdicts
        ]
        return {
            "answer": self.answer,
            "status": self.status,
            "text": str(self),
            "base": self.base,
            "fast": self.fast,
            "against": self.against,
            "identical": self.identical,
            "comparable": self.comparable,
            "reasons": [asdict(reason) for reason in self.reasons],
            "measures": verdict_rows,
            "others": self.others,
        }

    def _describe_loss(self, verdict: Verdict) -> str:
        if self.against == "truth":
            return comparability.describe_difference(verdict.measure, verdict.losses, (self.base, self.fast))
        size = with_unit(verdict.measure, abs(verdict.loss))
        if self.against == "base":
            return f"{verdict.measure}: {self.fast} is {size} away from {self.base}"
        further = "further from" if verdict.loss > 0 else "nearer to"
        noise = "" if verdict.noise is None else f" (which scores {with_unit(verdict.measure, verdict.noise)})"
        return f"{verdict.measure}: {self.fast} is {size} {further} {self.base} than a second run of it{noise}"


def overall_status(comparisons: Iterable[Comparison]) -> int:
    """Return the exit status for several variants: worse, else not comparable, else cannot tell, else 0."""
    return min((comparison.status for comparison in comparisons), key=(1, 3, 2, 0).index)


def compare_score_files(
    base: Path,
    fast: Path,
    again: Path | None = None,
    *,
    names: tuple[str, str],
    margins: Mapping[str, float],
    against: Against = "truth",
    ours: bool = False,
    judged: bool = True,
    arms: int = 1,
) -> Comparison:
    """Compare a variant with its baseline from their score files. `again` is that of a second baseline run.

    If the scores are `against` the baseline itself, `base` is the file of the second run or, without one, of the
    baseline. `ours` marks files made for this comparison, whose unrecorded details are irrelevant. See `Comparison` for
    `judged` and `equivalence_test` for `arms`. Without ground truth, videos of one prompt count as one clip.
    """
    tables = comparability.match_clips(base, fast)
    reruns = comparability.match_clips(base, again) if again else None
    reasons = [*_differences_of_variant(tables, ours=ours), *_differences_of_reruns(reruns, names[0])]
    if _is_rerun_identical(tables[0], reruns, against):
        text = f"the second run of {names[0]} is identical, bit for bit: it shows no run-to-run variation"
        text += ", so there is no noise floor; use another dense kernel or seed"
        reasons.append(Reason(kind="caution", text=text))
        against = "truth" if against == "truth" else "base"
    prompt_by_clip = {} if against == "truth" else find_prompts(row.clip for row in tables[0].rows)
    if prompt_by_clip:
        reasons.append(Reason(kind="caution", text=describe_prompts(prompt_by_clip)))

    losses = {} if comparability.summarize(reasons) == "different" else _losses_to_test(tables, against)
    rerun_losses = comparability.losses_by_clip(*reruns) if reruns else {}
    untested = _untested_metrics(losses, margins, against)
    verdicts, others = [], []
    for name, by_clip in losses.items():
        margin = margin_of(name, margins)
        observed = mean_by_prompt(by_clip, prompt_by_clip)
        if margin is None or name in untested:
            others.append(comparability.describe_difference(name, tuple(observed.values()), names))
        elif name in rerun_losses:  # a significant difference between reruns widens the margin
            noise = _significant_difference(mean_by_prompt(rerun_losses[name], prompt_by_clip))
            verdicts.append(equivalence_test(name, observed, max(margin, noise), noise=noise, arms=arms))
        else:
            score = _score_of_rerun(tables[0], name, against)
            verdicts.append(equivalence_test(name, observed, margin, noise=score, arms=arms))
    identical = comparability.is_identical(*tables, to_reference=against != "truth")
    if identical:  # identical outputs need no further clips
        verdicts = [replace(verdict, answer="same", more=None) for verdict in verdicts]
    return Comparison(
        base=names[0],
        fast=names[1],
        against=against,
        reasons=reasons,
        verdicts=verdicts,
        others=others,
        identical=identical,
        judged=judged,
    )


def _differences_of_variant(tables: TwoTables, *, ours: bool) -> list[Reason]:
    """Return why a variant may not be comparable with its baseline, ignoring unknowns if the files are `ours`."""
    return [reason for reason in comparability.find_differences(*tables) if not (ours and reason.kind == "unknown")]


def _differences_of_reruns(reruns: TwoTables | None, base: str) -> list[Reason]:
    """Return why two baseline runs are not comparable. An unrelated second run would inflate the noise floor."""
    reasons = comparability.find_differences(*reruns) if reruns else []
    return [
        Reason(kind="different", text=f"the second run of {base}: {reason.text}")
        for reason in reasons
        if reason.kind == "different"
    ]


def _is_rerun_identical(base: ScoreTable, reruns: TwoTables | None, against: Against) -> bool:
    """Return whether a second baseline run exists and is pixel-identical to the first."""
    if against == "repeat":  # it was scored against the first run
        return comparability.is_identical(*(reruns or (base, base)), to_reference=True)
    return reruns is not None and comparability.is_identical(*reruns)


def _losses_to_test(tables: TwoTables, against: Against) -> Losses:
    losses = comparability.losses_by_clip(*tables)
    if against != "base":
        return losses
    # The baseline's PSNR against itself is infinite, so a loss in dB would be meaningless.
    return {name: by_clip for name, by_clip in losses.items() if registry.find(name).most == math.inf} or losses


def _untested_metrics(losses: Losses, margins: Mapping[str, float], against: Against) -> set[str]:
    """Return the metrics that are not tested if LPIPS is available: SSIM is uninformative on random detail."""
    requested = {"ssim", "ssim@y"} & margins.keys()
    return {"ssim@y"} if against != "truth" and "lpips@alex" in losses and not requested else set()


def _significant_difference(losses: Mapping[str, float]) -> float:
    """Return the distance from 0 to the confidence interval of the mean loss, or 0 if the interval contains 0."""
    (low,), (high,), _ = answers_from_losses(np.array([list(losses.values())]), 0.0)
    return float(np.nanmax([low, -high, 0.0]))


def _score_of_rerun(base: ScoreTable, metric: str, against: Against) -> float | None:
    """Return the mean score of a second baseline run against the first, or None if `against` is not "repeat"."""
    return float(np.mean([row.value for row in base.rows if row.measure == metric])) if against == "repeat" else None


def find_prompts(clips: Iterable[str]) -> dict[str, str]:
    """Return each clip's prompt if all are named as in VBench (PROMPT-0, PROMPT-1, ...), and otherwise nothing.

    One name with numbers, as in video-0 to video-29, is not taken for a prompt. Videos are grouped by prompt,
    because seeds of the same prompt are not independent samples.
    """
    prompt_by_clip = {}
    for clip in clips:
        match = re.fullmatch(r"(.+)-\d+", clip)
        if not match:
            return {}
        prompt_by_clip[clip] = match[1]
    prompts = set(prompt_by_clip.values())
    numbered_from_zero = all(f"{prompt}-0" in prompt_by_clip for prompt in prompts)
    return prompt_by_clip if numbered_from_zero and 1 < len(prompts) < len(prompt_by_clip) else {}


def mean_by_prompt(values: Mapping[str, float], prompt_by_clip: Mapping[str, str]) -> dict[str, float]:
    """Average per-clip values by prompt; a clip without a prompt forms its own group."""
    groups: dict[str, list[float]] = {}
    for clip, value in values.items():
        groups.setdefault(prompt_by_clip.get(clip, clip), []).append(value)
    return {prompt: statistics.fmean(group) for prompt, group in groups.items()}


def describe_prompts(prompt_by_clip: Mapping[str, str]) -> str:
    """Return the sentence that says how clips were counted."""
    return (
        f"judging by their names, the {len(prompt_by_clip)} videos come from {len(set(prompt_by_clip.values()))} "
        "prompts; videos of the same prompt count as one clip, so add prompts to get more clips"
    )
