"""Held-out built-in clips of an ablation: degrade them, upscale them with each arm, and score the outputs."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from tqdm import tqdm

from oasis.core.files import tables
from oasis.core.progress import logger
from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.data import builtin, prepare
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_method
from oasis.train.ablation.arms import Arm
from oasis.train.ablation.quality import ClipScore, upscale_clip
from oasis.train.ablation.request import FRAMES, AblationRequest

DATASET = "builtin-test"
METRICS = "basic,ewarp@true-flow-x1000,ewarp_excess@true-flow-x1000,flicker@static"


def score_arms(
    request: AblationRequest, arms: Sequence[Arm], recipes: Sequence[str], work: Path, workers: int
) -> dict[str, list[ClipScore]]:
    """Return the scores on the clips in WORK/test under each recipe, by arm folder; a stopped run can be resumed."""
    names = request.builtin_names("test")
    # No colour correction: a short training can shift colours, and the score should reflect that.
    align = "as-is" if request.frames == FRAMES else f"frames:start=0,count={request.frames};as-is"
    scores: dict[str, list[ClipScore]] = {arm.folder: [] for arm in arms}
    for recipe in recipes:
        lq, outputs = _degraded_clips(names, recipe, work), work / "outputs" / recipe
        for arm in arms:
            _write_upscaled_clips(request, arm, lq, outputs / arm.folder)
        scoring = ScoreRequest(outputs=outputs, dataset=DATASET, lq=lq, metrics=METRICS, align=align, limit=len(names))
        rows = _score_folders(scoring, [arm.folder for arm in arms], work / "scores" / recipe, workers)
        for folder, score in _scores_with_values(rows, recipe):
            scores[folder].append(score)
    return scores


def _degraded_clips(names: Sequence[str], recipe: str, work: Path) -> Path:
    """Return the folder of the test clips under a recipe, degrading them if necessary."""
    if recipe == "standard":  # the clips' own degradation
        return work / "test" / "lq"
    folder = work / recipe
    folder.mkdir(exist_ok=True)
    for name in names:
        source = work / "test" / "gt" / name
        prepare.degrade_clip(prepare.PrepareJob(source=source, out=folder / name, recipe=recipe, seed=0))
    return folder


def _write_upscaled_clips(request: AblationRequest, arm: Arm, lq: Path, out: Path) -> None:
    """Write each missing OUT/CLIP.mkv (FFV1) atomically."""
    missing = [name for name in request.builtin_names("test") if not (out / f"{name}.mkv").exists()]
    if not missing:  # a resumed run need not load the model
        return
    out.mkdir(parents=True, exist_ok=True)
    network = arm.load(request.device)
    for name in tqdm(missing, desc="upscaling", unit="clip", disable=None, dynamic_ncols=True):
        frames = read_clip(lq / name).frames[: request.frames]
        write_clip(out / f"{name}.mkv", upscale_clip(network, frames), builtin.FPS)


def _score_folders(
    scoring: ScoreRequest, folders: Sequence[str], out: Path, workers: int
) -> dict[str, list[tables.Score]]:
    """Score each of these subfolders of the request's outputs into OUT/FOLDER, and return the rows by folder."""
    jobs = [(replace(scoring, outputs=scoring.outputs / folder, method=folder), out / folder) for folder in folders]
    rows = {}
    with tqdm(total=len(jobs), desc="scoring", unit="arm", disable=None, dynamic_ncols=True) as progress:
        for number, answer in dist.run_jobs(_score_folder, jobs, workers=max(1, min(workers, len(jobs)))):
            if isinstance(answer, LostJob):
                raise UserError(f"scoring {folders[number]}: {answer}")
            rows[folders[number]] = answer
            progress.update()
    return {folder: rows[folder] for folder in folders}


def _score_folder(job: tuple[ScoreRequest, Path]) -> list[tables.Score]:
    return list(score_method(*job).scores)


def _scores_with_values(scores: Mapping[str, Sequence[tables.Score]], recipe: str) -> Iterator[tuple[str, ClipScore]]:
    """Yield (folder, score) for valid scores; raise `UserError` if a metric is missing for only some clips or arms."""
    rows = [(folder, score) for folder, scores_of_arm in scores.items() for score in scores_of_arm]
    with_values = {score.measure for _, score in rows if score.value is not None}
    # Some metrics have no values at all, such as those that need ground-truth flow when frames are dropped.
    reasons = {score.measure: score.reason for _, score in rows if score.measure not in with_values}
    for name, reason in reasons.items():
        logger.info(f"ablation: skipped {name}: {reason}")
    for folder, score in rows:
        if score.value is not None:
            yield folder, ClipScore(recipe, score.clip, score.measure, score.value)
        elif score.measure in with_values:  # averaging the rest would compare arms on different clips
            raise UserError(f"{folder}: no {score.measure} for the {recipe} clip {score.clip}: {score.reason}")
