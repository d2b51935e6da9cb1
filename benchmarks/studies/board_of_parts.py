"""Benchmark the leaderboard's fragments of REDS4, UDM10 and SPMCS; `tox -e bench` makes its main tables.

No complete copy of these datasets was available. Each part is one run of `oasis bench` and gets its own table, which
says how much of the dataset it covers and which files are lossy. If a part has reduced copies, `oasis redundancy`
first makes them on testsets/vid4. Use idle cores. An interrupted run resumes.

Arguments:
    parts [NAME...]  the parts to add (default: all of PARTS)
    --work WORK=runs/parts  folder for reduced models, outputs and scores
    --out OUT=reports  folder in which results/ and methods/ are written
    [required]
    --data FOLDER  folder with testsets/ and peers/, which contain the files listed in PARTS
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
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
_SHORT = "--clips 3 --crop 32x32 --frames 3 --budget 20"
REDUCED = "-reduced"
ANALYSES = {"rlfn": _SHORT, "span-48": _SHORT, "realesr-general-x4v3": "", "basicvsr-reds4": _SHORT}
"""The networks that have a reduced copy, and their options for `oasis redundancy --axes precision,frames`."""
NETWORKS = ("bicubic", *ANALYSES, "tiny", "tiny-routed")


@dataclass(frozen=True, kw_only=True)
class Part:
    """A part of a dataset: its name in score files, and a subtitle for its table.

    `files` maps paths in the dataset to source files. `outputs` holds published outputs of its only clip, by method.
    `is_main` adds the reduced copies, and the costs of all its networks.
    """

    dataset: str
    subtitle: str = ""
    files: Mapping[str, str]
    networks: Sequence[str] = ()
    outputs: Mapping[str, str] = field(default_factory=dict)
    limit: int | None = None
    inputs: str | None = None
    metrics: str | None = None
    align: str = ""
    is_main: bool = False
    caveats: Sequence[str]


_VIDEOLQ = ("000.mkv", "012.mp4", "024.mp4", "033.mp4", "035.mp4", "041.mp4", "043.mkv", "044.mkv")
_VIDEOLQ_FILES = {f"VideoLQ/{name}": f"testsets/videolq/{name}" for name in _VIDEOLQ}
_WEB_ENCODES = (
    "The published outputs are H.264 videos from project pages, and their different bit rates affect the scores"
)
_RUNTIMES = "Reduced copies run in OpenVINO and the others in eager PyTorch; no analysis saw these clips"
_REDS4 = Part(
    dataset="reds4-bi",
    subtitle="clip 011",
    files={"REDS4/GT/011.mp4": "testsets/reds4/011_truth.mp4"},
    networks=NETWORKS,
    limit=30,
    align="matrix:output=601,reference=601",  # the files name none; ffmpeg, which wrote them, takes this one
    is_main=True,
    caveats=(
        "The 320x180 input was made from an H.264 copy (5.2 Mb/s) in "
        "feaafa/improved-algorithm-based-on-basicvsr@05c7623b",
    ),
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
_REDS4_BI = replace(
    _REDS4,
    outputs={"basicvsr-pp": "testsets/reds4/011_BasicVSRPP.mp4"},
    caveats=(*_REDS4.caveats, "BasicVSR++ is a lossy output from there, which saw the whole clip"),
)
SMALLER_PARTS = {
    "videolq": Part(
        dataset="videolq",
        files=_VIDEOLQ_FILES,
        networks=NETWORKS,
        limit=10,
        metrics="musiq@pyiqa-every10,clipiqa@dove-every5,niqe@basicsr-every5,dover@fused,"
        "ewarp@dis-output-full-occ-x1000-every3,sharpness@laplacian",
        align="as-is",
        is_main=True,
        caveats=(
            "The frames are whole (640x360 to 720x480), from the repositories of RealBasicVSR and DOVE",
            "Of each clip, CLIP-IQA and NIQE score the first frame, which is always a key frame, and the sixth; "
            "the warping error scores three of the nine pairs",
        ),
    ),
    "reds4-bi": _REDS4_BI,
    "reds4-real": replace(_REDS4, dataset="reds4-real", inputs="real"),
    "reds4-011": replace(
        _REDS4_BI,
        dataset="reds4-bi+011",
        networks=("bicubic", "rlfn", "realesr-general-x4v3", "basicvsr-reds4", "tiny-routed"),
        limit=8,
        is_main=False,
    ),
    "videolq-beginnings": Part(
        dataset="videolq+beginnings",
        files=_VIDEOLQ_FILES,
        networks=("bicubic", "realesr-general-x4v3"),
        limit=2,
        caveats=("The clips are from the repositories of RealBasicVSR and DOVE",),
    ),
    "videolq-044": Part(
        dataset="videolq+044",
        subtitle="clip 044",
        files={"VideoLQ/044.mkv": "testsets/videolq/044.mkv"},
        networks=("bicubic", "realesr-general-x4v3"),
        caveats=("The input is lossless, from djdll/RealBasicVSR@158e0a21",),
    ),
}
"""Parts that run only when they are named."""


def benchmark_parts(parts: Sequence[str] | None, work: Path, out: Path, data: Path) -> None:
    """Benchmark the parts, and write their rows; `oasis report` then draws the leaderboard."""
    known = PARTS | SMALLER_PARTS
    if unknown := [name for name in parts or () if name not in known]:
        raise UserError(f"unknown part {unknown[0]!r}; choose from {', '.join(known)}")
    chosen = {name: known[name] for name in parts or PARTS}
    for name, part in chosen.items():  # a missing file is reported before hours of work
        _link_files(part, data, work / name)
    for name, part in chosen.items():
        originals = [network for network in part.networks if part.is_main and network in ANALYSES]
        copies = {f"{network}{REDUCED}": _reduced_copy(network, data, work / "analyses") for network in originals}
        run_commands([_bench_command(part, work / name, copies)])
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


def _reduced_copy(network: str, data: Path, analyses: Path) -> Path:
    out = analyses / network
    if not (out / "redundancy.json").exists():
        options = ["--gt", data / "testsets" / "vid4", "--axes", "precision,frames", *ANALYSES[network].split()]
        run_commands([["fetch", network, "alexnet"], ["redundancy", "--model", network, *options, "--out", out]])
    if not (out / "reduced").exists():
        raise UserError(f"the analysis in {out} found no faster copy of {network}; remove it, and retry on idle cores")
    return out / "reduced"


def _bench_command(part: Part, work: Path, copies: Mapping[str, Path]) -> list[object]:
    published = (work / "published" / method for method in part.outputs)
    methods = [*part.networks, *published, *(f"{name}={folder}" for name, folder in copies.items())]
    options = {"limit": part.limit, "inputs": part.inputs, "metrics": part.metrics, "align": part.align}
    return [
        *(
            "bench",
            "--data",
            work / "data",
            "--out",
            work / "bench",
            "--fetch",
            *([] if part.is_main else ["--no-timing"]),
        ),
        *(f"--{option}={value}" for option, value in options.items() if value),
        *(f"--method={method}" for method in methods),
    ]


def _put_rows(part: Part, bench: Path, results: ResultsFolder) -> None:
    measured = rows.load(bench / "results", bench / "methods")
    for file in measured.scores["file"].unique():
        scores, fingerprint = tables.read_rows(bench / file, tables.Score)
        method = fingerprint["method"]
        if part.is_main and method not in TITLES:
            results.put_costs(method, measured.records[file])
        results.put_card(_card(method) if method in TITLES else measured.cards[method])
        renamed = [replace(row, dataset=part.dataset) for row in scores]
        scored = Scored(renamed, fingerprint | {"dataset": part.dataset})
        results.put_scores(scored, _conditions(part, measured.conditions[file]))


def _card(method: str) -> MethodCard:
    ran_by = "third parties; each table names the web page from which the outputs were taken"
    return MethodCard(name=method, title=TITLES[method], parameters=None, kind="published", ran_by=ran_by, note="")


def _conditions(part: Part, measured: Conditions) -> Conditions:
    """Return the measured conditions with a part's subtitle and caveats."""
    caveats = [
        caveat for caveat in measured.caveats if not caveat.startswith(("Outputs of", "The outputs of"))
    ]  # the part has one caveat for all
    description = ", ".join(filter(None, (part.subtitle, measured.part)))
    if part.is_main:
        return replace(measured, part=description, caveats=(*caveats, *part.caveats, _RUNTIMES))
    return replace(measured, part=description, caveats=(*caveats, *part.caveats), seconds=None)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, benchmark_parts))
