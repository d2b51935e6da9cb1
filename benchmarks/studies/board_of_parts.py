"""Add parts of REDS4, UDM10, VideoLQ and SPMCS to the leaderboard, with outputs that their authors published.

No complete copy of these datasets was available. Each part gets its own table, which says how much of the dataset it
covers and which files are lossy. An interrupted run resumes.

Arguments:
    parts [NAME...]  the parts to add (default: all)
    --work WORK=runs/parts  folder for outputs and scores
    --out OUT=reports  folder in which results/measured/ and methods/ are written
    [required]
    --data FOLDER  folder with testsets/ and peers/, which contain the files listed in PARTS
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from scripts import run_script

from oasis.benchmark.output_folder import ResultsFolder
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.runner import Bench
from oasis.benchmark.scores import Scored
from oasis.data.cards.methods import MethodCard
from oasis.files import tables
from oasis.report.board.conditions import Conditions

TITLES = {
    "basicvsr-pp": "BasicVSR++",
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
    subtitle: str = ""
    files: Mapping[str, str]
    networks: Sequence[str] = ()
    outputs: Mapping[str, str] = field(default_factory=dict)
    limit: int | None = None
    align: str = ""
    caveats: Sequence[str]


_VIDEOLQ = ("000.mkv", "012.mp4", "024.mp4", "033.mp4", "035.mp4", "041.mp4", "043.mkv", "044.mkv")
_WEB_ENCODES = (
    "The published outputs are H.264 videos from project pages, and their different bit rates affect the scores"
)
PARTS = {
    "reds4-011": Part(
        dataset="reds4-bi",
        subtitle="clip 011",
        files={"REDS4/GT/011.mp4": "testsets/reds4/011_truth.mp4"},
        networks=("bicubic", "rlfn", "realesr-general-x4v3", "basicvsr-reds4", "tiny-routed"),
        outputs={"basicvsr-pp": "testsets/reds4/011_BasicVSRPP.mp4"},
        limit=8,
        align="matrix:output=601,reference=601",  # the files name none; ffmpeg, which wrote them, takes this one
        caveats=(
            "The ground truth (5.2 Mb/s) and the output of BasicVSR++, which saw the whole clip, are H.264 videos from "
            "feaafa/improved-algorithm-based-on-basicvsr@05c7623b; the input of the other methods was made from it",
        ),
    ),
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
    "videolq-beginnings": Part(
        dataset="videolq+beginnings",
        files={f"VideoLQ/{name}": f"testsets/videolq/{name}" for name in _VIDEOLQ},
        networks=("bicubic", "realesr-general-x4v3"),
        limit=2,
        caveats=("The clips are from the repositories of RealBasicVSR and DOVE",),
    ),
    "videolq-044": Part(
        dataset="videolq",
        subtitle="clip 044",
        files={"VideoLQ/044.mkv": "testsets/videolq/044.mkv"},
        networks=("bicubic", "realesr-general-x4v3"),
        caveats=("The input is lossless, from djdll/RealBasicVSR@158e0a21",),
    ),
}


def benchmark_parts(parts: Sequence[str] | None, work: Path, out: Path, data: Path) -> None:
    """Benchmark the parts, and write their rows; `oasis report` then draws the leaderboard."""
    if unknown := [name for name in parts or () if name not in PARTS]:
        raise ValueError(f"unknown part {unknown[0]!r}; choose from {', '.join(PARTS)}")
    results = ResultsFolder(out, print)
    for name in parts or PARTS:
        _bench_part(PARTS[name], data, work / name, results)


def _bench_part(part: Part, data: Path, work: Path, results: ResultsFolder) -> None:
    clip = Path(next(iter(part.files))).stem
    links = {work / "data" / name: source for name, source in part.files.items()}
    links |= {work / "published" / method / f"{clip}.mp4": source for method, source in part.outputs.items()}
    for link, source in links.items():
        link.parent.mkdir(parents=True, exist_ok=True)
        if link.is_symlink():
            link.unlink()
        link.symlink_to((data / source).resolve(strict=True))
    methods: list[str | Path] = [*part.networks, *(work / "published" / method for method in part.outputs)]
    pairs = tuple(("", method) for method in methods)
    request = BenchRequest(data=work / "data", named=pairs, frames=part.limit, align=part.align, timed=False)
    result = Bench(request, work / "bench", work / "bench" / "work", 1, print).run()
    print(result)
    for file, conditions in result.rows.conditions.items():
        rows, fingerprint = tables.read_rows(result.out / file, tables.Score)
        method = fingerprint["method"]
        results.put_card(_card(method) if method in TITLES else result.rows.cards[method])
        renamed = Scored([replace(row, dataset=part.dataset) for row in rows], fingerprint | {"dataset": part.dataset})
        results.put_scores(renamed, _conditions(part, conditions))


def _card(method: str) -> MethodCard:
    ran_by = "third parties; each table names the web page from which the outputs were taken"
    return MethodCard(name=method, title=TITLES[method], parameters=None, kind="published", ran_by=ran_by, note="")


def _conditions(part: Part, measured: Conditions) -> Conditions:
    """Return the measured conditions with a part's subtitle and caveats, without its incomparable times."""
    caveats = [
        caveat for caveat in measured.caveats if not caveat.startswith(("Outputs of", "The outputs of"))
    ]  # the part has one caveat for all
    description = ", ".join(filter(None, (part.subtitle, measured.part)))
    return replace(measured, part=description, caveats=(*caveats, *part.caveats), seconds=None, busy=False)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, benchmark_parts))
