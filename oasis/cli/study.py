"""The experiments on attention heads: `oasis study`, `harm`, `frontier`, `stability` and `ablate`."""

import argparse
import glob
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli.models import add_model_options, model_text
from oasis.cli.options import (
    CLIP_OPTIONS,
    DATA_HELP,
    DEVICE_OPTION,
    DIFFUSERS_OPTIONS,
    ENGINE_OPTION,
    PATTERNS_HELP,
    check_result_file,
    clip_selection,
    dataclass_from_arguments,
    diffusers_options,
    model_name,
    multiplies_in_bfloat16,
)
from oasis.cli.parser import Commands, add_command
from oasis.cli.values import parse_sizes
from oasis.core.files import existing_path, tables
from oasis.core.files.backups import keeping_replaced
from oasis.core.files.dataframes import read_csv
from oasis.core.files.manifest import ALL, check_owner, check_result_folder, keeping_edits
from oasis.core.runs.default_folders import default_folder
from oasis.core.runs.limits import available_cpus
from oasis.data import weights
from oasis.errors import UserError

if TYPE_CHECKING:
    from oasis.core.pages.sections import Section

PUBLISHED_MODELS = "heads"
"""The argument of `oasis stability` that stands for the tables of published models."""
WORKERS = f"--workers N={available_cpus()}      number of worker processes"
GT = "--gt CLIPS         ground truth at 4 times the resolution, with the same clip names; adds quality metrics"
DENSE_MODELS = "tiny, random-tiny, the folder of an OASIS model, or diffusers:PATH"
RESULTS = """
    --out OUT          folder for tables, figures and the HTML report (default: runs/{}-MODEL)
    --work WORK        folder for cached measurements, from which an interrupted run resumes (default: OUT/work)
"""
"""Options that `_folders` reads, without the name of the command."""


def add(commands: Commands) -> None:
    """Add the subcommands."""
    from oasis.train.stages import PRESETS, SCHEDULES  # from an editable file, whose errors are reported cleanly here

    add_command(commands, _study).add_usage(f"""
        --model MODEL=tiny  {DENSE_MODELS}
        --clips N=6        use only the first N built-in clips
        {CLIP_OPTIONS}
        --pages            rebuild the HTML pages from the report's tables, without measuring
        {RESULTS.format("study")}
        [for experts]
        --seed INT=0       seed of all random choices
        {WORKERS}
        {DEVICE_OPTION}
        {DIFFUSERS_OPTIONS}
    """)
    harm = add_command(commands, _harm)
    harm.add_usage(f"""
        --data CLIPS=builtin-train  {DATA_HELP}
        {GT}
        --model NETWORK=tiny  {DENSE_MODELS}; or an upscaler with window
                           attention: dat-light, a weights file, or file.py:Name
        --clips N=4        use only the first N clips
        {CLIP_OPTIONS}
        --patterns PATTERNS  {PATTERNS_HELP}
        {RESULTS.format("harm")}
        [for experts]
        --pairs INT=64     number of head pairs to ablate together, half of them within one layer
        --seed INT=0       seed for sampling the pairs
        --backend folded|masked|flex=folded  attention implementation; `oasis doctor` tests each one
        {WORKERS}
        {ENGINE_OPTION}
        {DEVICE_OPTION}
        {DIFFUSERS_OPTIONS}
    """)
    frontier = add_command(commands, _frontier)
    frontier.add_usage(f"""
        --harms FOLDER     results of `oasis harm` (default: runs/harm-MODEL)
        --model NETWORK=tiny  the model of those results
        --data CLIPS=builtin-test  held-out clips: {DATA_HELP}
        {GT}
        --clips N          use only the first N clips
        --crop HxW         height and width of the centre crop (default: that of `oasis harm`; only upscalers with
                           window attention can use another token grid)
        {RESULTS.format("frontier")}
        [for experts]
        --seeds N=5        repetitions of each random choice, 2 or more
        --ratios RATIOS    comma-separated attention FLOP budgets, as fractions of dense attention, at which routings
                           are compared (default: 0.2 to 0.9)
        {WORKERS}
        {ENGINE_OPTION}
        {DEVICE_OPTION}
    """)
    add_model_options(harm)
    add_model_options(frontier)
    add_command(commands, _stability).add_usage("""
        tables TABLE...    one of:
                           - heads.csv of `oasis profile`, named after its folder, or NAME=HEADS_CSV; names such as
                           AXIS/NAME are grouped by AXIS
                           - attention density tables (Step,Layer,Head,Sparsity)
                           - `heads`, the tables of published models from `oasis fetch heads`
        [required]
        --out OUT          folder for tables, figures and a page
        [only for heads.csv]
        --reference NAME   table to compare the others with (default: the first)
        --rule RULE=budget:ratio=0.5  routing rule, as for `oasis route`; ratios work for every size
        --resamples N=1000  bootstrap samples of the clips, 40 or more
        --seed INT=0       seed of the bootstrap
        [for all tables]
        --statistic NAME=kl_mean  kl_mean, kl_p50, kl_p95, kl_rel, out_err or density
    """)
    add_command(commands, _ablate).add_usage(f"""
        study routing|schedule  the factor to ablate
        [required]
        --shards FOLDER    training crops made by `oasis shards`
        [training]
        --model MODEL      trained model to start from (default: tiny for routings, fresh weights for schedules)
        --preset {"|".join(PRESETS)}=tiny  preset of the model
        --stages FILE      training stages, a file like stages.json (default: the preset's)
        --steps N          steps per training run, an even number; the stages are scaled down and run twice (default:
                           the steps of the stages)
        --parts N          split training into N equal parts instead of two, and score after each
        --arms NAMES       comma-separated routings or schedules; the others are compared with the first (default:
                           all routings, or the paper's order and its controls)
        --seeds N=3        training runs per arm
        --dtype DTYPE      precision of matrix products in training, float32 or bfloat16 (default: the preset's)
        [only for routings]
        --profiled CLIPS   low-quality clips on which heads are measured (default: the built-in training clips)
        --patterns PATTERNS  {PATTERNS_HELP}
        --schedule {"|".join(SCHEDULES)}  how often degradations vary within a clip (default: constant)
        [evaluation]
        --videos FOLDER    clean videos to degrade and evaluate on, with separate scores for heavily degraded frames
                           (default: built-in clips)
        --recipes NAMES    comma-separated degradations of these videos (default: those of the crops)
        --out OUT.csv      result table; figures are written beside it (default: WORK/STUDY.csv)
        --work WORK        folder for models, outputs and scores, from which an interrupted run resumes (default:
                           runs/ablation-STUDY)
        --clips N          use only the first N test clips, and N training clips
        --frames N=17      frames of each clip
        [for experts]
        --workers N={available_cpus()}      number of methods scored in parallel
        {DEVICE_OPTION}
    """)


def _study(args: argparse.Namespace) -> None:
    """Run all experiments on a model's attention heads, and write one report.

    The report uses the built-in clips. It covers attention maps, the stability of head statistics, head importance, the
    Pareto front of routings, the benefit of temporal attention, and other redundancy.
    """
    from oasis.heads.studies.report import Report, StudyRequest, rewrite_pages, write_study

    if args.pages:
        with keeping_edits(out := _folder_of_report(args), ALL):
            print(rewrite_pages(out))
        return
    out, work = _folders(args, "study")
    study = dataclass_from_arguments(StudyRequest, args, cut=clip_selection(args), diffusers=diffusers_options(args))
    with keeping_edits(out, ALL, owner="study"):
        print(write_study(Report(request=study, work=work, out=out, workers=args.workers)))


def _folder_of_report(args: argparse.Namespace) -> Path:
    """Return the result folder of an existing study, without creating one."""
    out = args.out or default_folder(f"study-{Path(args.model).name}", [args.model], claim=False)
    check_owner(out, "study")
    return out


def _folders(args: argparse.Namespace, command: str) -> tuple[Path, Path]:
    """Return the result folder and the work folder (see `RESULTS`). Rejects a folder with other contents."""
    out = args.out or default_folder(f"{command}-{model_name(args.model)}", [args.model])
    return check_result_folder(out, command), args.work or out / "work"


def _harm(args: argparse.Namespace) -> None:
    """Measure head importance by ablation, and which attention statistic predicts it.

    Heads are restricted to local patterns one at a time, in pairs and by whole layers, and the change in the output is
    measured.
    """
    from oasis.heads.models import default_patterns
    from oasis.heads.studies.harm import measure as harm
    from oasis.heads.studies.harm.legacy import patterns_to_resume

    study_request = dataclass_from_arguments(
        harm.HarmRequest,
        args,
        model=model_text(args),
        patterns=args.patterns or default_patterns(model_text(args)),
        cut=clip_selection(args, gt=args.gt),
        diffusers=diffusers_options(args),
    )
    out, work = _folders(args, "harm")
    if not args.patterns:  # a run that has begun keeps its patterns
        study_request = replace(study_request, patterns=patterns_to_resume(study_request.patterns, work))
    with keeping_edits(out, ALL):
        _print_findings(harm.run(study_request, work, out, workers=args.workers, engine=args.engine), out)


def _frontier(args: argparse.Namespace) -> None:
    """Plot cost against output error (the Pareto front) for different ways of routing heads.

    It compares routings chosen by attention statistics, by measured head importance and at random, on held-out clips.
    """
    harms = args.harms or default_folder(f"harm-{model_name(args.model)}", [args.model], claim=False)
    _, harm_record = tables.read_rows(harms / "harms.csv", tables.Harm)

    from oasis.data.clips import ClipSelection
    from oasis.heads.studies.frontier import measure as frontier

    crop = parse_sizes("--crop", args.crop, 2) if args.crop else tuple(harm_record["crop"])
    selection = ClipSelection(frames=harm_record["frames"], crop=crop, clips=args.clips, truth=args.gt)
    ratios = args.ratios or frontier.DEFAULT_RATIOS
    study_request = dataclass_from_arguments(
        frontier.FrontierRequest, args, model=model_text(args), harms=harms, cut=selection, ratios=ratios
    )
    out, work = _folders(args, "frontier")
    with keeping_edits(out, ALL):
        _print_findings(frontier.run(study_request, work, out, workers=args.workers, engine=args.engine), out)


def _print_findings(section: "Section", out: Path) -> None:
    print(*section.answer, sep="\n")
    for finding in section.findings:
        print(f"{finding.verdict:10s} {finding.text}")
    print(out / "index.html")


def _stability(args: argparse.Namespace) -> None:
    """Measure the stability of head statistics and of the routing derived from them.

    With one table, it reports confidence intervals over clips and how many clips are enough. With several, it shows the
    effect of other clips, datasets, resolutions or weights.
    """
    check_result_folder(args.out, "stability")
    paths, windows = _published_tables() if args.tables == [PUBLISHED_MODELS] else (_tables_by_name(args.tables), {})

    from oasis.heads.studies.stability import page as stability_page
    from oasis.routing import densities

    defaults = {"reference": None, "rule": stability_page.RULE, "resamples": stability_page.RESAMPLES, "seed": 0}
    if args.statistic == "density" or any(map(densities.is_density_table, paths.values())):
        from oasis.heads.studies.densities import page as densities_page

        if unused := [f"--{name}" for name, value in defaults.items() if getattr(args, name) != value]:
            raise UserError(
                f"{', '.join(unused)} cannot be used with density tables, which are compared without routing rules or "
                "resampling"
            )
        with keeping_edits(args.out, ALL, owner="stability"):
            densities_page.write_page(paths, args.out, windows=windows, command=args.command)
    else:
        options = {name: getattr(args, name) for name in (*defaults, "statistic")}
        stability_page.write_page(paths, args.out, **options, command=args.command)
    print(args.out / "index.html")


def _published_tables() -> tuple[dict[str, Path], dict[str, Path]]:
    """Return the tables of published models from `oasis fetch heads`, and the table of HunyuanVideo's windows."""
    tables = {
        name.partition("/")[2]: weights.find_weights(name)
        for name in weights.WEIGHTS
        if name.startswith(f"{PUBLISHED_MODELS}/")
    }
    return tables, {"hunyuan-13b-t2v": tables.pop("hunyuan-13b-windows")}


def _tables_by_name(texts: list[str]) -> dict[str, Path]:
    """Return the tables by name. Raises ValueError if a name is empty or used twice."""
    paths: dict[str, Path] = {}
    for text in texts:
        name_typed, equals, rest = text.partition("=")
        path = existing_path(rest if equals else text)
        name = name_typed if equals else path.resolve().parent.name
        if not name or name in paths:
            problem = "is used twice" if name else "is empty"
            raise UserError(f"the name of table {text!r} {problem}; give each table a unique name with NAME=HEADS_CSV")
        paths[name] = path
    return paths


def _ablate(args: argparse.Namespace) -> None:
    """Run an ablation of the routing or the degradation schedule of the OASIS model.

    Each arm is trained with several seeds and scored on held-out clips that are degraded like the training crops.
    Routings are compared at equal cost, applied before or after training.
    """
    from oasis.train.ablation import measure as ablation
    from oasis.train.ablation import page as ablation_figures
    from oasis.train.ablation.request import AblationRequest

    work = args.work or default_folder(f"ablation-{args.study}", [args.shards])
    out = check_result_file(
        args.out or work / f"{args.study}.csv", lambda path: tables.read_rows(path, tables.Ablation)
    )
    arms, recipes = (tuple(names.split(",")) if names else None for names in (args.arms, args.recipes))
    bf16 = multiplies_in_bfloat16(args)
    request = dataclass_from_arguments(AblationRequest, args, bf16=bf16, arms=arms, recipes=recipes)
    earlier = [out, *out.parent.glob(f"{glob.escape(out.stem)}[-.]*")]
    with keeping_replaced(out.parent, filter(Path.is_file, earlier)):
        ablation.run_ablation(request, work, out, workers=args.workers)
        print(out, *ablation_figures.write_figures(out), sep="\n")
    print(*ablation_figures.verdict_lines(read_csv(out.with_name(f"{out.stem}-differences.csv"))), sep="\n")
