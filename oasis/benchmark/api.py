"""`oasis.bench`: the benchmark as one Python call."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeAlias

from oasis.benchmark.entries import MethodEntry, MethodSource
from oasis.benchmark.experiment.opening import opened_request
from oasis.benchmark.method_loading import default_title
from oasis.benchmark.methods.network_choices import OASIS_MODELS, TITLES
from oasis.benchmark.result import BenchResult
from oasis.benchmark.runner import Bench
from oasis.core.runs.dist import Engine
from oasis.errors import UserError
from oasis.networks.loader import Routing
from oasis.score.api_arguments import Metrics, parse_metrics

Methods: TypeAlias = "Mapping[str, MethodSource] | Sequence[MethodSource] | MethodSource | None"
Data: TypeAlias = Path | str | Mapping[str, Any]
Routings: TypeAlias = Routing | Sequence[Routing]


def bench(
    methods: Methods = None,
    *,
    config: Path | str | None = None,
    data: Data | Sequence[Data] | None = None,
    sets: Sequence[str] | str | None = None,
    limit: int | None = None,
    clips: int | None = None,
    metrics: Metrics | None = None,
    align: str | None = None,
    out: Path | str | None = None,
    device: str | None = None,
    fetch: bool = False,
    workers: int = 1,
    version: str | Mapping[str, str] | None = None,
    cache: bool = True,
    timing: bool | None = None,
    reported: Path | str | None = None,
    figure: Sequence[str] | str = (),
    dtype: str | Mapping[str, str] | None = None,
    tile: str | Mapping[str, str] | None = None,
    engine: Engine = "local",
    delete_outputs: bool = False,
    sample: int | None = None,
    budget: str | float | None = None,
    seed: int | None = None,
    names: Sequence[str] | str | Mapping[str, Sequence[str] | str] = (),
    routing: Routings | Mapping[str, Routings] | None = None,
    vary: Mapping[str, Sequence[str | float]] | None = None,
    controls: int | None = None,
    keep_versions: int = 2,
    timeout: str | float | None = None,
    cost_size: str | Sequence[int] | None = None,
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
        config: An experiment's file. The other arguments override it, and `methods` are added to it.
        data: A folder of test sets or of plain clips, or a list of these. An item may also be a mapping with the keys
            "path", "title", "metrics" and "inputs". Defaults to the built-in clips.
        sets: Use only these test sets.
        limit: Use only the first frames of each clip.
        clips: Use only the first clips of each test set.
        metrics: Replaces the standard metrics of each test set. It takes names and custom metrics, as
            `oasis.evaluate` does.
        align: Allowed differences between output and ground truth, as in `oasis score`.
        out: The folder for the tables and the cache, from which an interrupted run resumes. Defaults to
            runs/bench, or to the folder of the run whose experiment `config` is.
        device: Defaults to CUDA if available.
        fetch: Download missing weights first.
        workers: The most jobs at a time, so at least the number of GPUs to use. With more than one, a script needs
            ``if __name__ == "__main__"``.
        version: A cache key for methods in memory, or a key per method name. Their outputs are reused only while the
            key and the weights stay the same. Without a key they always run again.
        cache: If False, every method runs again.
        timing: If False, no method is timed, and the tables have no runtime.
        reported: A CSV file of results from other papers, which are added to the table and marked.
        figure: Regions for the qualitative figure, as ``CLIP[:FRAME[:X,Y,WxH]]``.
        dtype: The precision of all models, or of each by its name: "float32", "bfloat16" or "float16".
        tile: Their chunks and tiles, likewise: frames x height x width, such as "17x180x320", or "whole".
        engine: "ray" runs inference and scoring on a Ray cluster.
        delete_outputs: Delete each output that the benchmark made, once it is scored and previewed.
        sample: Score only this many random frames of each clip, and show estimates with their sampling error.
        budget: Enlarge the sample until this time is spent: seconds, or a text such as "30m".
        seed: The seed of the sample and of the controls; by default 0.
        names: How outputs are named, such as ``"{clip}_x4"`` or ``"result=calendar"``: for all methods, or by name.
        routing: A routing.json, ``"HEADS.csv:RULE"``, a `RoutingTable` or ``"none"``, for all models or by name. A list
            gives a row for each. By default a model runs with the routing that it was trained with, if any.
        vary: The values of each ``{NAME}`` in the methods and their options. Each combination gives a row.
        controls: The number of random routings of equal cost that each routing is compared with.
        keep_versions: Keep the outputs of this many versions of each name. The scores of all versions are kept.
        timeout: End a call of a command or of file.py:Name after this time, written as `budget` is. Its clips fail.
        cost_size: Frames, height and width of the input clip on which the FLOPs, runtime and peak memory of every
            method are measured, as "32x180x320" (the default) or as three integers.

    Returns:
        The table, which can be printed and saved.

    Raises:
        UserError: If a method, the data or an option is invalid.
        FileNotFoundError: If a path does not exist.
    """
    options = dict(locals())  # all but a few arguments are fields of `BenchRequest`, which checks them
    del options["methods"], options["config"]
    options["metrics"], options["functions"] = parse_metrics(
        metrics or None, workers if isinstance(workers, int) else 1
    )
    options["device"] = device and str(device)
    entries = _entries(methods)
    for name in ("dtype", "tile", "names", "routing", "version"):
        if isinstance(value := options.pop(name), Mapping):
            entries = _with_option(entries, name, value)
        elif value and name != "version":
            options[name] = _plain(name, value)
        elif value is not None and name == "version":
            entries = [replace(entry, version=str(value)) for entry in entries]
    with opened_request(config, options, entries) as request:
        return Bench(request).run()


def _entries(methods: Methods) -> list[MethodEntry]:
    if methods is None:
        return []
    if isinstance(methods, Mapping):
        entries = [MethodEntry.of(source, title=str(title)) for title, source in methods.items()]
    else:
        is_single = isinstance(methods, str) or not isinstance(methods, Sequence)
        entries = [MethodEntry.of(source) for source in ([methods] if is_single else methods)]  # type: ignore[arg-type,union-attr]
    if not entries:
        raise UserError("no method was given; name at least one")
    return [
        replace(entry, title=entry.title or default_title(entry.source)) if entry.kind == "object" else entry
        for entry in entries
    ]


def _with_option(entries: list[MethodEntry], name: str, by_method: Mapping[str, Any]) -> list[MethodEntry]:
    """Return the entries with the values of an option, whose keys are their titles or their sources."""
    entries = list(entries)
    for key, value in by_method.items():
        if not (matching := [index for index, entry in enumerate(entries) if key in _names_of(entry)]):
            known = ", ".join(entry.title or entry.source for entry in entries) or "those that you pass as `methods`"
            raise UserError(f"{name} has the key {key!r}, which is not a method; use one of {known}")
        for index in matching if value not in (None, (), []) else ():
            entries[index] = replace(entries[index], **{name: _plain(name, value)})
    return entries


def _names_of(entry: MethodEntry) -> list[str]:
    if entry.title:
        return [entry.title]
    source = entry.source
    return [source, default_title(source), TITLES.get(source, source), *OASIS_MODELS.get(source, ())]


def _plain(name: str, value: Any) -> Any:
    """Return the text of a version or of a torch dtype, and other values as they are."""
    return str(value).removeprefix("torch." if name == "dtype" else "") if name in ("dtype", "version") else value
