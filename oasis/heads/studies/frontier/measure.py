"""`oasis frontier`: execute whole routings on held-out clips, as a front end of `redundancy`'s `head_ablation`.

For each FLOPs budget, heads are chosen by attention statistics, by importance, by ablation and at random.
"""

import functools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pandas as pd

from oasis.core import files
from oasis.core.files import tables
from oasis.core.pages.sections import Section
from oasis.core.provenance import code_version
from oasis.core.runs import dist
from oasis.core.runs.result_folders import replacing_results
from oasis.core.runs.store import Store
from oasis.core.runs.timing.results import time_functions
from oasis.core.runs.timing.rounds import StoppingRule
from oasis.data import clips
from oasis.errors import UserError
from oasis.heads.head_ablation import Batch, HeadAblation, HeadVariant
from oasis.heads.models import common_grid
from oasis.heads.models.description import local_head_patterns
from oasis.heads.studies.frontier import page as frontier_page
from oasis.heads.studies.frontier.tables import BUDGETS, INVERSE, RANDOM, RANDOM_AT_COST, pareto_fronts
from oasis.heads.studies.report import Report
from oasis.networks.pipelines.loading import DiffusersOptions
from oasis.routing import RoutingTable, decide, rules
from oasis.routing.heads import IMPORTANCE, read_heads
from oasis.routing.rules import Rule
from oasis.score.devices import torch_threads

DEFAULT_RATIOS = (0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9)
KL, HARM = "kl_mean", "latent_mse"
STOPPING_RULE = StoppingRule(spread=0.05, seconds=20.0)


@dataclass(frozen=True, kw_only=True)
class FrontierRequest:
    """Which routings to run: `harms` is the folder that `oasis harm` wrote, `data` the clips to run them on."""

    harms: Path
    model: str = "tiny"
    data: str = "builtin-test"
    cut: clips.ClipSelection = field(default_factory=clips.ClipSelection)
    seeds: int = 5
    ratios: tuple[float, ...] = DEFAULT_RATIOS
    device: str = "cpu"

    def __post_init__(self) -> None:
        if self.seeds < 2:
            raise UserError(f"--seeds is {self.seeds}; use at least 2, so that random baselines have an interval")
        if not self.ratios or min(self.ratios) <= 0 or max(self.ratios) >= 1:
            raise UserError(f"--ratios is {','.join(map(str, self.ratios))}; use numbers above 0 and below 1")

    @property
    def ablation(self) -> HeadAblation:
        """The model, run as it was for `harms`, and the held-out clips."""
        harm_record = tables.read_rows(self.harms / "harms.csv", tables.Harm)[1]
        options = harm_record.get("asked")
        if options is not None:
            prompt = options["prompt_embeds"]
            options = replace(DiffusersOptions(**options), prompt_embeds=Path(prompt) if prompt else None)
        return HeadAblation(
            model=self.model,
            data=self.data,
            cut=self.cut,
            device=self.device,
            backend=harm_record["backend"],
            diffusers=options,
        )


def write_for_report(report: Report) -> None:
    """Write the report section for `oasis study`."""
    study = report.request
    request = FrontierRequest(harms=report.chapter("harm"), model=study.model, cut=study.cut, device=study.device)
    run(request, report.work / "chunks", report.out / "frontier", workers=report.workers)


def run(request: FrontierRequest, work: Path, out: Path, *, workers: int = 1, engine: dist.Engine = "local") -> Section:
    """Choose routings, run them on held-out clips, time a few, and write the report into `out`.

    A resumed run reuses the finished jobs in `work`, which only one program may use at a time.
    """
    with files.locked_folder(work):
        write_frontier_table(request, work, out, workers=workers, engine=engine)
        # Cached with the jobs, because it depends on the same settings.
        store = Store(work / "frontier-chunks")
        times = store.file("seconds.csv", functools.partial(time_some_routings, request))
        files.write_text(out / times.name, times.read_text(encoding="utf-8"))
        (out / "lpips.csv").unlink(missing_ok=True)  # from an earlier run
        write_lpips_table(request, out / "lpips.csv")
        files.write_csv(out / "fronts.csv", pareto_fronts(choices_by_statistic(request.harms)))
        return frontier_page.write_page(out)


def write_frontier_table(
    request: FrontierRequest, work: Path, out: Path, *, workers: int = 1, engine: dist.Engine = "local"
) -> None:
    """Write frontier.csv into `out`; a resumed run reuses the finished jobs in `work` and gives the same bytes."""
    ablation = request.ablation
    loaded_clips = ablation.load_clips()
    settings = fingerprint(request, ablation, loaded_clips)
    batches = [
        Batch([HeadVariant(local_head_patterns(table), columns) for table, columns in step])
        for step in routings_by_step(request).values()
    ]
    store = Store(work / "frontier-chunks")
    store.check_settings(settings, code_version.current())
    results = ablation.execute(batches, len(loaded_clips), store, workers=workers, engine=engine)
    rows = [tables.ExecutedRouting(**row) for part in results for row in part["rows"]]
    with replacing_results(out, "frontier") as folder:
        tables.write_rows(folder / "frontier.csv", tables.ExecutedRouting, rows, settings)


def fingerprint(
    request: FrontierRequest, ablation: HeadAblation, loaded_clips: Sequence[clips.LoadedClip]
) -> dict[str, Any]:
    """Return everything that the results depend on.

    Raises:
        UserError: If `oasis harm` ran with other weights, at another token grid, or on one of these clips.
    """
    _, harm_record = tables.read_rows(request.harms / "harms.csv", tables.Harm)
    record = ablation.fingerprint(loaded_clips)
    if harm_record["weights_sha256"] != record["weights_sha256"]:
        raise UserError(
            f"{request.harms} was measured with the weights {harm_record['weights_sha256']}, not "
            f"{record['weights_sha256']}; pass the same --model, or run `oasis harm` for this one"
        )
    grid = common_grid(ablation.subject, [(clip.name, clip.lq) for clip in loaded_clips])
    if [grid.t, grid.h, grid.w] != harm_record["grid"]:
        raise UserError(
            f"the clips have a token grid of {grid} (t, h, w), but `oasis harm` measured at "
            f"{'x'.join(map(str, harm_record['grid']))}; use clips of the same length and the same --crop"
        )
    reused = sorted(name for name, sha256 in record["clips"].items() if sha256 in harm_record["clips"].values())
    if reused:
        raise UserError(f"`oasis harm` chose the heads on the clip {reused[0]!r}; pass held-out clips with --data")
    record |= {name: harm_record[name] for name in ("backend", "patterns", "grid")}
    record |= {f"{name}_sha256": files.sha256(request.harms / f"{name}.csv") for name in ("heads", "harms", "changes")}
    record |= {"seeds": request.seeds, "decided_on": sorted(harm_record["clips"])}
    if request.ratios != DEFAULT_RATIOS:
        record["ratios"] = list(request.ratios)
    return record


Candidate = tuple[RoutingTable, dict[str, Any]]
"""A routing to run, and its columns in frontier.csv."""


def choices_by_statistic(folder: Path) -> dict[str, rules.Choices]:
    """Return the loss of each head by statistic, from the files of `oasis harm`; `importance` is optional."""
    heads, sha256 = read_heads(folder / "heads.csv"), files.sha256(folder / "heads.csv")
    names = [name for name in (KL, "kl_rel", "out_err", IMPORTANCE) if name in heads]
    choices = {name: rules.Choices.of(heads, name, sha256) for name in names}
    choices["write_change"] = decide.with_measured_loss(choices[KL], folder / "changes.csv", "write_change")
    choices[HARM] = decide.with_measured_loss(choices[KL], folder / "harms.csv", HARM)
    return choices


def routings_by_step(request: FrontierRequest) -> dict[float | None, list[Candidate]]:
    """Return the routings to run by budget, from the cheapest feasible one up; uniform routings have the key None.

    Raises:
        UserError: If the patterns cannot meet any budget.
    """
    by_statistic = choices_by_statistic(request.harms)
    choices = by_statistic[KL]
    min_cost = int(choices.cost.min()) * choices.loss[..., 0].size
    steps = [ratio for ratio in sorted(request.ratios) if choices.limit(ratio) >= min_cost]
    if not steps:
        raise UserError(
            f"no ratio of {', '.join(map(str, request.ratios))} can be met by these patterns at the grid "
            f"{choices.grid}; use higher --ratios, longer clips or smaller windows"
        )
    uniform = {
        f"uniform {pattern.name}": Rule(name="uniform", parameters={"pattern": pattern.name})
        for pattern in choices.patterns[1:]
    }
    return {
        **{ratio: list(_routings_of_step(by_statistic, ratio, request.seeds)) for ratio in steps},
        None: [_candidate_routing(by_statistic, choices, rule, name, control=1) for name, rule in uniform.items()],
    }


def _routings_of_step(by_statistic: Mapping[str, rules.Choices], ratio: float, seeds: int) -> Iterator[Candidate]:
    """Yield the routings of one budget. Those with as many heads per pattern as the KL routing cost the same."""
    candidate = functools.partial(_candidate_routing, by_statistic, ratio=ratio)
    budget = Rule(name="budget", parameters={"ratio": ratio})
    for name, statistic in BUDGETS.items():
        if statistic in by_statistic:
            yield candidate(by_statistic[statistic], budget, name)
    choices = by_statistic[KL]
    counts = decide.route(choices, budget).counts()
    shares = {pattern.name: count for pattern, count in zip(choices.patterns, counts.values(), strict=True)}
    tau = {"tau": decide.lowest_tau_within(choices, ratio)}
    for name, parameters in (("greedy", budget.parameters), ("threshold", tau), ("quota", shares)):
        yield candidate(choices, Rule(name=name, parameters=parameters), f"{name} KL")
    for seed in range(seeds):
        same_counts = Rule(name="random", parameters={"seed": seed, **shares})
        same_cost = Rule(name="random-within", parameters={"seed": seed, "ratio": ratio})
        yield candidate(choices, same_counts, RANDOM, seed=seed, control=1)
        yield candidate(choices, same_cost, RANDOM_AT_COST, seed=seed, control=1)
    for name, statistic in INVERSE.items():  # cheap patterns go to the heads that lose most
        inverse = replace(by_statistic[statistic], loss=-by_statistic[statistic].loss)
        yield candidate(inverse, Rule(name="quota", parameters=shares), name, control=1)


def _candidate_routing(
    by_statistic: Mapping[str, rules.Choices], choices: rules.Choices, rule: Rule, name: str, **columns: Any
) -> Candidate:
    table = decide.route(choices, rule)
    row: dict[str, Any] = {"arm": name, "control": 0, "seed": None, "ratio": None, "attention_flops_ratio": table.ratio}
    row |= columns | {"heads": table.spread, "layers": "/".join(table.layers)}
    for statistic in tables.TOTALS:
        row[f"{statistic}_total"] = decide.total_loss(by_statistic[statistic], table)
    return table, row


def write_lpips_table(request: FrontierRequest, path: Path) -> None:
    """Write the LPIPS of the dense model and of each selection at half of the attention FLOPs.

    Nothing is written without ground truth or without the weights of LPIPS.
    """
    routings, ablation = routings_by_step(request), request.ablation
    half = min(filter(None, routings), key=lambda ratio: abs(ratio - 0.5))
    variants = [HeadVariant({}, {"arm": "dense", "seed": None, "ratio": half})] + [
        HeadVariant(local_head_patterns(table), {name: columns[name] for name in ("arm", "seed", "ratio")})
        for table, columns in routings[half]
        if columns["arm"] in frontier_page.MAIN_ARMS
    ]
    if rows := ablation.lpips(variants, len(ablation.load_clips())):
        files.write_csv(path, pd.DataFrame(rows))


@torch_threads(1)
def time_some_routings(request: FrontierRequest, path: Path) -> None:
    """Time the network on the first clip (dense, under three KL budgets, and uniform) and write the rows."""
    ablation = request.ablation
    adapter, clip = ablation.subject, ablation.load_clip(0).lq
    *steps, uniform = routings_by_step(request).values()
    budgets = [(table, columns) for step in steps for table, columns in step if columns["arm"] == "budget KL"]
    calls = {"dense": adapter.routed(clip, None)}
    for table, columns in (budgets[0], budgets[len(budgets) // 2], budgets[-1], *uniform):
        ratio = columns["ratio"]
        calls[f"{columns['arm']} {ratio:g}" if ratio else columns["arm"]] = adapter.routed(clip, table)
    case = "x".join(map(str, (len(clip), *clip.shape[2:])))
    time_functions(
        calls, STOPPING_RULE, request.device, what="model", case=case, backend=ablation.backend, frames=len(clip)
    ).write(path)
