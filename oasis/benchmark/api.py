"""`oasis.bench`: the benchmark as one Python call."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TypeAlias

from oasis.benchmark.request import BenchRequest, MethodSource, parse_budget
from oasis.benchmark.result import BenchResult
from oasis.benchmark.runner import Bench
from oasis.core import files
from oasis.core.runs.arguments import check_arguments
from oasis.core.runs.dist import Engine
from oasis.errors import UserError
from oasis.networks.loader import Routing
from oasis.score.api_arguments import Metrics, parse_metrics
from oasis.score.devices import choose_device

Routings: TypeAlias = Routing | Sequence[Routing]


def bench(
    methods: Mapping[str, MethodSource] | Sequence[MethodSource] | MethodSource | None = None,
    *,
    data: Path | str | None = None,
    sets: Sequence[str] | str | None = None,
    limit: int | None = None,
    clips: int | None = None,
    metrics: Metrics | None = None,
    align: str = "",
    out: Path | str = "runs/bench",
    device: str | None = None,
    fetch: bool = False,
    workers: int = 1,
    version: str | Mapping[str, str] | None = None,
    cache: bool = True,
    timing: bool = True,
    reported: Path | str | None = None,
    figure: Sequence[str] | str = (),
    dtype: str | Mapping[str, str] | None = None,
    tile: str | Mapping[str, str] | None = None,
    engine: Engine = "local",
    delete_outputs: bool = False,
    sample: int | None = None,
    budget: str | float | None = None,
    seed: int = 0,
    names: Sequence[str] | str | Mapping[str, Sequence[str] | str] = (),
    routing: Routings | Mapping[str, Routings] | None = None,
    keep_versions: int = 2,
) -> BenchResult:
    """Compare video super-resolution methods on test sets, as `oasis bench` does.

        import oasis, torch

        def upscale(frames):  # floats (t, 3, h, w), RGB in 0..1; other conventions are detected
            return torch.nn.functional.interpolate(frames, scale_factor=4)

        result = oasis.bench({"mine": upscale, "bicubic": "bicubic"}, limit=3)
        print(result)
        result.save("table.tex")  # or .md, .csv

    Args:
        methods: The methods by name. Each is a function or torch module, ``"file.py:Name"``, a `ModelSpec` (which
            adds a checkpoint and a calling convention), the result of `oasis.load_model`, a published name such as
            ``"bicubic"``, a folder of outputs, a command with ``{input}`` and ``{output}``, or a `ScriptSpec`.
        data: A folder of test sets or of plain clips. Defaults to the built-in clips.
        sets: Use only these test sets of the folder.
        limit: Use only the first frames of each clip.
        clips: Use only the first clips of each test set.
        metrics: Replaces the standard metrics of each test set. It takes names and custom metrics, as
            `oasis.evaluate` does.
        align: Allowed differences between output and ground truth, as in `oasis score`.
        out: The folder for the tables and the cache, from which an interrupted run resumes.
        device: Defaults to CUDA if available.
        fetch: Download missing weights first.
        workers: The most jobs at a time, so at least the number of GPUs to use. With more than one, a script needs
            ``if __name__ == "__main__"``.
        version: A cache key for methods in memory, or a key per method name. Their outputs are reused only while the
            key and the weights stay the same. Without a key they always run again.
        cache: If False, every method runs again.
        timing: If False, models are not timed on a 32x180x320 clip; the table shows their time on the dataset.
        reported: A CSV file of results from other papers, which are added to the table and marked.
        figure: Regions for the qualitative figure, as ``CLIP[:FRAME[:X,Y,WxH]]``.
        dtype: The precision of all models, or of each by its name: "float32", "bfloat16" or "float16".
        tile: Their chunks and tiles, likewise: frames x height x width, such as "17x180x320", or "whole".
        engine: "ray" runs inference and scoring on a Ray cluster.
        delete_outputs: Delete each output that the benchmark made, once it is scored and previewed.
        sample: Score only this many random frames of each clip, and show estimates with their sampling error.
        budget: Enlarge the sample until this time is spent: seconds, or a text such as "30m".
        seed: The seed of the sample.
        names: How outputs are named, such as ``"{clip}_x4"`` or ``"result=calendar"``: for all methods, or by name.
        routing: A routing.json, a `RoutingTable` or ``"none"``, for all models or by name. A list gives a row for each.
            By default a model runs with the routing that it was trained with, if any.
        keep_versions: Keep the outputs of this many versions of each name. The scores of all versions are kept.

    Returns:
        The table, which can be printed and saved.

    Raises:
        UserError: If a method, the data or an option is invalid.
        FileNotFoundError: If a path does not exist.
    """
    check_arguments({name: value for name, value in locals().items() if name != "budget"})
    if out is None:
        raise UserError("out is None; the benchmark needs a folder")
    folder = Path(out).expanduser()
    files.check_file_or_folder(folder, folder=True)
    metric_names, functions = parse_metrics(metrics or None, workers)
    if functions and engine != "local":
        raise UserError("an in-memory metric cannot be sent to a cluster; pass it as 'FILE.py:FUNCTION'")
    request = BenchRequest(
        data=_existing(data),
        methods=None if methods is None else (),
        named=_with_names(methods),
        sets=tuple(map(str.strip, sets.split(",") if isinstance(sets, str) else sets)) if sets else None,
        clips=clips,
        frames=limit,
        metrics=metric_names,
        functions=functions,
        align=align,
        device=device if device and device != "cuda" else choose_device(device or None),
        scripts_on_cpu=device == "cpu",
        may_download=fetch,
        cache=cache,
        timed=timing,
        versions=_by_method(version),
        dtypes=tuple((name, value.removeprefix("torch.")) for name, value in _by_method(dtype)),
        tiles=_by_method(tile),
        names=tuple(_naming_rules(names)),
        routings=tuple(_routings(routing)),
        engine=engine,
        sample=sample and int(sample),
        budget=parse_budget(budget),
        seed=int(seed or 0),
        delete_outputs=delete_outputs,
        keep_versions=int(keep_versions),
        reported=_existing(reported),
        figure=(figure,) if isinstance(figure, str) else tuple(figure or ()),
    )
    return Bench(request, folder, folder / "work", workers).run()


def _by_method(option: str | Mapping[str, str] | None) -> tuple[tuple[str, str], ...]:
    if isinstance(option, Mapping):
        return tuple((str(name), str(value)) for name, value in option.items())
    return () if option is None else (("", str(option)),)


def _naming_rules(names: Sequence[str] | str | Mapping[str, Sequence[str] | str]) -> Iterator[tuple[str, str]]:
    for method, rules in (names if isinstance(names, Mapping) else {"": names}).items():
        check_arguments({"names": rules})
        yield from ((method, rule) for rule in ([rules] if isinstance(rules, str) else rules or ()))


def _routings(option: Routings | Mapping[str, Routings] | None) -> Iterator[tuple[str, Routing]]:
    for method, chosen in (option if isinstance(option, Mapping) else {"": option}).items():
        for routing in chosen if isinstance(chosen, list | tuple) else filter(None, [chosen]):
            if not isinstance(routing, Routing):
                raise UserError(f"routing is {routing!r:.80}; pass a routing.json, a RoutingTable or 'none'")
            yield method, routing


def _existing(path: Path | str | None) -> Path | None:
    return None if path is None else files.existing_path(Path(path).expanduser())


def _with_names(
    methods: Mapping[str, MethodSource] | Sequence[MethodSource] | MethodSource | None,
) -> tuple[tuple[str, MethodSource], ...]:
    if methods is None:
        return ()
    if isinstance(methods, Mapping):
        return tuple((str(name), source) for name, source in methods.items())
    if isinstance(methods, str) or not isinstance(methods, Sequence):
        return (("", methods),)
    return tuple(("", source) for source in methods)
