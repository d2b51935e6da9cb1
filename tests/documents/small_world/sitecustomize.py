"""The machine on which examples run: one core, no network, and what OASIS brings along is small.

Python imports this file as it starts, so it holds for worker processes, too. Sizes and amounts change, never a path or
an option. The real sizes run in the README's first command, and in the tests of each subpackage.
"""

import dataclasses
import importlib.machinery
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

LAYERS = 2
HEADS = 4
DECODER_BLOCKS = 1
"""What is left of the tiny models."""
SHRINKERS: dict[str, Callable[[Any], None]] = {}


def shrinks(module: str) -> Callable[[Callable[[Any], None]], Callable[[Any], None]]:
    """Call the decorated function with a module as soon as that is imported."""
    return lambda shrink: SHRINKERS.setdefault(module, shrink)


def change(module: ModuleType, **values: object) -> None:
    """Give names of a module other values; AttributeError for one that it has lost."""
    for name, value in values.items():
        getattr(module, name)
        setattr(module, name, value)


@shrinks("oasis.core.runs.limits")
def one_core(limits: Any) -> None:
    change(limits, available_cpus=lambda: 1)


@shrinks("oasis.core.runs.allocator")
def heap_kept(allocator: Any) -> None:
    change(allocator, release_freed_memory=lambda: None)


@shrinks("oasis.data.builtin")
def small_clips(builtin: Any) -> None:
    builtin.render_clip.__kwdefaults__.update(frames=5, height=64, width=96)


@shrinks("oasis.data.clips")
def few_clips(clips: Any) -> None:
    load = clips.load_selected_clips

    def load_two(data: str, selection: Any, **options: Any) -> Any:
        return load(data, dataclasses.replace(selection, clips=selection.clips or 2), **options)

    change(clips, load_selected_clips=load_two)


@shrinks("oasis.model.configs")
def few_layers(configs: Any) -> None:
    dit = dataclasses.replace(configs.TINY.dit, layers=LAYERS, heads=HEADS)
    vae = dataclasses.replace(configs.TINY.vae, blocks=DECODER_BLOCKS)
    tiny = dataclasses.replace(configs.TINY, dit=dit, vae=vae)
    change(configs, TINY=tiny, PRESETS=configs.PRESETS | {"tiny": tiny})


@shrinks("oasis.model.loading")
def cut_weights(loading: Any) -> None:
    change(loading, _ASSETS=Path(os.environ["SMALL_MODELS"]))


@shrinks("oasis.heads.studies.resampling")
def few_resamples(resampling: Any) -> None:
    change(resampling, RESAMPLES=100)


@shrinks("oasis.data.cards.dataset")
def small_test_sets(dataset: Any) -> None:
    """Let the clips of Vid4, UDM10 and the like have 5 frames of 64x64 pixels."""
    read_card = dataset.read_card

    def read_small_card(path: Path) -> Any:
        card = read_card(path)
        if card.task != "synthetic":
            return card
        clips = dataclasses.replace(card.clips, frames=(5,), total_frames=5 * card.clips.count)
        sizes = {"hr_size": dataset.FrameSize(64, 64), "lr_size": dataset.FrameSize(16, 16)}
        return dataclasses.replace(card, clips=clips, sha256={}, **sizes)

    change(dataset, read_card=read_small_card)


@shrinks("oasis.heads.studies.stability.conditions")
def few_conditions(conditions: Any) -> None:
    def shrink(all_conditions: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(dataclasses.replace(item, frames=5, crop=(16, 24)) for item in all_conditions[:3])

    training = {model: shrink(stages) for model, stages in conditions.TRAINING.items()}
    change(conditions, CONDITIONS=shrink(conditions.CONDITIONS), TRAINING=training)


@shrinks("oasis.heads.studies.harm.measure")
def few_pairs(harm: Any) -> None:
    check = harm.HarmRequest.__post_init__

    def check_and_shrink(request: Any) -> None:
        check(request)
        vars(request).update(pairs=min(request.pairs, 2))

    change(harm.HarmRequest, __post_init__=check_and_shrink)


@shrinks("oasis.heads.studies.frontier.measure")
def few_budgets(frontier: Any) -> None:
    check = frontier.FrontierRequest.__post_init__

    def check_and_shrink(request: Any) -> None:
        check(request)
        vars(request).update(seeds=2, ratios=request.ratios[-3:])

    change(frontier.FrontierRequest, __post_init__=check_and_shrink)


@shrinks("oasis.heads.studies.similarity.statistics")
def few_permutations(similarity: Any) -> None:
    change(similarity, RESAMPLES=5, PERMUTATIONS=20)


@shrinks("oasis.redundancy.analysis")
def small_crops(analysis: Any) -> None:
    change(analysis, IMAGE_CROP=(16, 16), VIDEO_CROP=(16, 16))


@shrinks("oasis.redundancy.reducing.verification")
def short_verification(verification: Any) -> None:
    change(verification, FRAMES=2, BUILTIN_SIZE=(16, 24), GENERATED_SIZE=(16, 24))


@shrinks("oasis.redundancy.inputs.generated_clips")
def few_generated_pixels(generated_clips: Any) -> None:
    change(generated_clips, MIN_SMOOTH_SIZE=(24, 32), MAX_CARDS=1)


@shrinks("oasis.core.runs.timing.comparison")
def few_timings(comparison: Any) -> None:
    change(comparison, LOOKS=(6,))


@shrinks("oasis.redundancy.ranking.axis")
def one_level(axis: Any) -> None:
    ranked_batches = axis.ranked_batches

    def with_one_level(template: Any, rankings: Any, levels: Any, **options: Any) -> Any:
        return ranked_batches(template, rankings, {0.25: False}, **options)

    change(axis, ranked_batches=with_one_level)


@shrinks("oasis.core.runs.timing.rounds")
def few_rounds(rounds: Any) -> None:
    def stop_early(until: Any) -> None:
        vars(until).update(seconds=0.01, min_rounds=2)

    change(rounds.StoppingRule, __post_init__=stop_early)


@shrinks("oasis.upscaling.precision")
def small_trial_of_bfloat16(precision: Any) -> None:
    change(precision, TRIAL_SIZE=(3, 32, 32))


@shrinks("oasis.benchmark.costs.jobs")
def small_cost_clip(jobs: Any) -> None:
    clip = jobs.CostClip
    change(jobs, CostClip=lambda source, size: clip(source, "2x24x32"))


@shrinks("oasis.benchmark.costs.head_study")
def small_study_of_heads(study: Any) -> None:
    change(study, SMALL=(5, 16, 24), LENGTHS=(1, 2), FRAME=(4, 6))


@shrinks("oasis.benchmark.costs.routing_fidelity")
def few_routings(fidelity: Any) -> None:
    change(fidelity, RATIOS=(0.6,), SEEDS=1, FRAMES=5, CROP=(16, 24))


@shrinks("oasis.train.dataset")
def small_training_clips(corpus: Any) -> None:
    change(corpus, BUILTIN_PATHS=0, BUILTIN_SHAPE=(9, 64, 64))


@shrinks("oasis.train.initialisation")
def short_fit(initialisation: Any) -> None:
    change(initialisation, FIT_BATCHES=6)


@shrinks("oasis.train.stages")
def short_stages(stages: Any) -> None:
    """Let every stage of every preset be 2 steps on small crops."""
    sizes = (stages.CropSize(batch=2, frames=5, height=32, width=32),)

    def shorten(plan: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(dataclasses.replace(stage, steps=2, warmup=0, accumulate=1, sizes=sizes) for stage in plan)

    for name, preset in stages.PRESETS.items():
        stages.PRESETS[name] = dataclasses.replace(
            preset,
            stages=shorten(preset.stages),
            routed=shorten(preset.routed),
            crops=preset.crops and {sizes[0].name: 8},
            rule="budget:ratio=0.7",  # small clips cannot save more than half
        )


@shrinks("oasis.train.loop")
def short_time_limit(loop: Any) -> None:
    """With $KILL_AT_CHECKPOINT, let a scheduler kill the job after its first step and checkpoint."""
    save, run_stage = loop.Trainer._save, loop.Trainer.run_stage

    def save_and_die(trainer: Any, step: int) -> None:
        save(trainer, step)
        os.kill(os.getpid(), signal.SIGKILL)

    def run_until_killed(trainer: Any) -> None:
        if "KILL_AT_CHECKPOINT" in os.environ:
            change(loop, SAVE_SECONDS=0.0)
            change(loop.Trainer, _save=save_and_die)
        run_stage(trainer)

    change(loop.Trainer, run_stage=run_until_killed)


@shrinks("oasis.train.publish")
def clips_for_ms_ssim(publish: Any) -> None:
    from unittest import mock

    held_out_pairs = publish.held_out_pairs

    def large_enough(*arguments: Any) -> Any:
        side = 32 if "LOCAL_RANK" in os.environ else 168  # the miniature Wan runs in tiles of its small crops
        with mock.patch.dict(publish.builtin.render_clip.__kwdefaults__, frames=2, height=side, width=side):
            return iter(list(held_out_pairs(*arguments)))

    change(publish, held_out_pairs=large_enough)


@shrinks("oasis.core.pages.plotting")
def no_layout(plotting: Any) -> None:
    change(plotting, fix_layout=lambda figure: None)


@shrinks("matplotlib.figure")
def blank_pictures(figures: Any) -> None:
    """Build figures, but save blank ones: laying out and drawing them takes seconds for each command."""
    savefig = figures.Figure.savefig

    def save_blank(figure: Any, *arguments: Any, **options: Any) -> None:
        savefig(figures.Figure((1, 1)), *arguments, **options)

    change(figures.Figure, savefig=save_blank)


class Shrinking:
    """A finder of modules that hands those of `SHRINKERS` to their function."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> importlib.machinery.ModuleSpec | None:
        spec = importlib.machinery.PathFinder.find_spec(name, path) if name in SHRINKERS else None
        if spec is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_shrink(module: ModuleType) -> None:
            execute(module)
            SHRINKERS[name](module)

        spec.loader.exec_module = execute_and_shrink
        return spec


def refuse_other_machines(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "socket.getaddrinfo" and arguments[0] not in (None, "localhost", "127.0.0.1", "::1", os.uname()[1]):
        raise OSError(f"{arguments[0]} cannot be reached: examples run without a network")


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, Shrinking())
    sys.addaudithook(refuse_other_machines)
