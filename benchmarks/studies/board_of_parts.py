"""Benchmark the leaderboard's fragments of REDS4, UDM10 and SPMCS; `tox -e bench` makes its main tables.

No complete copy of these datasets was available. Each part is one run of `oasis bench` and gets its own table, which
says how much of the dataset it covers and which files are lossy. An interrupted run resumes.

Arguments:
    parts [NAME...]  the parts to add (default: all of PARTS)
    --work WORK=runs/parts  folder for outputs and scores
    --out OUT=reports  folder in which results/ and methods/ are written
    [required]
    --data FOLDER  folder with peers/, which contains the files listed in PARTS
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from study_tools import run_commands

from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.planning.scores import Scored
from oasis.benchmark.tables.output_folder import ResultsFolder
from oasis.cli.programs import run_script
from oasis.core.files import tables
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError

TITLES = {
    "dove": "DOVE",
    "flashvsr-full": "FlashVSR, full",
    "oasis-authors": "OASIS, by its authors",
    "seedvr": "SeedVR",
    "seedvr2": "SeedVR2",
    "seedvr2-7b": "SeedVR2-7B",
    "star": "STAR",
    "stream-diffvsr": "Stream-DiffVSR",
    "venhancer": "VEnhancer",
    "videogigagan": "VideoGigaGAN",
}
"""Titles of the methods whose outputs were published."""


@dataclass(frozen=True, kw_only=True)
class Part:
    """A part of a dataset: its name in score files, and a subtitle for its table.

    `files` maps paths in the dataset to source files. `outputs` holds published outputs of its only clip, by method.
    """

    dataset: str
    subtitle: str
    files: Mapping[str, str]
    networks: Sequence[str] = ()
    outputs: Mapping[str, str]
    limit: int | None = None
    align: str = ""
    caveats: Sequence[str]


_WEB_ENCODES = (
    "The published outputs are H.264 videos from project pages, and their different bit rates affect the scores"
)
PARTS = {
    "reds4-015": Part(
        dataset="reds4-bi+015",
        subtitle="clip 015",
        files={"REDS4/GT/015.mp4": "peers/reds4_015/gt.mp4"},
        networks=("bicubic",),
        outputs={
            "videogigagan": "peers/reds4_015/VideoGigaGAN-HFShuttle.mp4",
            "stream-diffvsr": "peers/reds4_015/StreamDiffVSR.mp4",
        },
        limit=10,
        caveats=(
            _WEB_ENCODES,
            "GT (2.2 Mb/s) and VideoGigaGAN are from videogigagan/videogigagan.github.io@7fba313b, Stream-DiffVSR from "
            "jamichss/stream-diffvsr-project-page@a49049a6",
        ),
    ),
    "udm10": Part(
        dataset="udm10+band",
        subtitle="no ground truth",
        files={"lq/band.mp4": "peers/udm10_003/OASIS-page-LQ.mp4"},
        outputs={
            "oasis-authors": "peers/udm10_003/OASIS-page-OASIS.mp4",
            "seedvr": "peers/udm10_003/OASIS-page-SeedVR.mp4",
            "seedvr2": "peers/udm10_003/OASIS-page-SeedVR2.mp4",
            "star": "peers/udm10_003/OASIS-page-STAR.mp4",
            "venhancer": "peers/udm10_003/OASIS-page-VEnhancer.mp4",
        },
        align="unregistered",
        caveats=(
            _WEB_ENCODES,
            "Clip 003 (probably band) is from OASIS (jp-guo/oasis.github.io@d6f0dabe), whose authors chose and "
            "degraded it",
        ),
    ),
    "spmcs": Part(
        dataset="spmcs+hitachi",
        subtitle="no ground truth",
        files={"lq/hitachi_isee5_001.mp4": "peers/spmcs_hitachi/input.mp4"},
        outputs={
            "dove": "peers/spmcs_hitachi/DOVE.mp4",
            "flashvsr-full": "peers/spmcs_hitachi/FlashVSR-Full.mp4",
            "seedvr2-7b": "peers/spmcs_hitachi/SeedVR2-7B.mp4",
            "star": "peers/spmcs_hitachi/STAR.mp4",
        },
        align="unregistered",
        caveats=(
            _WEB_ENCODES,
            "From sparkvsr/sparkvsr.github.io@ddef8ed8; FlashVSR and SeedVR2 are slightly cropped",
        ),
    ),
}


def benchmark_parts(parts: Sequence[str] | None, work: Path, out: Path, data: Path) -> None:
    """Benchmark the parts, and write their rows; `oasis report` then draws the leaderboard."""
    if unknown := [name for name in parts or () if name not in PARTS]:
        raise UserError(f"unknown part {unknown[0]!r}; choose from {', '.join(PARTS)}")
    chosen = {name: PARTS[name] for name in parts or PARTS}
    for name, part in chosen.items():  # a missing file is reported before hours of work
        _link_files(part, data, work / name)
    for name, part in chosen.items():
        run_commands([_bench_command(part, work / name)])
        _put_rows(part, work / name / "bench", ResultsFolder(out))


def _link_files(part: Part, data: Path, work: Path) -> None:
    clip = Path(next(iter(part.files))).stem
    links = {work / "data" / name: source for name, source in part.files.items()}
    links |= {work / "published" / method / f"{clip}.mp4": source for method, source in part.outputs.items()}
    for link, source in links.items():
        if not (data / source).exists():
            raise UserError(f"{data / source} does not exist; add it, or name only the other parts")
        link.parent.mkdir(parents=True, exist_ok=True)
        if link.is_symlink():
            link.unlink()
        link.symlink_to((data / source).resolve())


def _bench_command(part: Part, work: Path) -> list[object]:
    methods = [*part.networks, *(work / "published" / method for method in part.outputs)]
    options = {"data": work / "data", "out": work / "bench", "limit": part.limit, "align": part.align}
    arguments = [f"--{option}={value}" for option, value in options.items() if value]
    return ["bench", "--fetch", "--no-timing", *arguments, *(f"--method={method}" for method in methods)]


def _put_rows(part: Part, bench: Path, results: ResultsFolder) -> None:
    measured = rows.load(bench / "results", bench / "methods")
    for file in measured.scores["file"].unique():
        scores, fingerprint = tables.read_rows(bench / file, tables.Score)
        method = fingerprint["method"]
        results.put_card(_card(method) if method in TITLES else measured.cards[method])
        renamed = [replace(row, dataset=part.dataset) for row in scores]
        scored = Scored(renamed, fingerprint | {"dataset": part.dataset})
        results.put_scores(scored, _conditions(part, measured.conditions[file]))


def _card(method: str) -> MethodCard:
    ran_by = "third parties; each table names the web page from which the outputs were taken"
    return MethodCard(name=method, title=TITLES[method], parameters=None, kind="published", ran_by=ran_by, note="")


def _conditions(part: Part, measured: Conditions) -> Conditions:
    """Return the measured conditions with a part's subtitle and caveats."""
    # The part has one caveat for all outputs.
    caveats = [caveat for caveat in measured.caveats if not caveat.startswith(("Outputs of", "The outputs of"))]
    description = ", ".join(filter(None, (part.subtitle, measured.part)))
    return replace(measured, part=description, caveats=(*caveats, *part.caveats), seconds=None)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, benchmark_parts))
