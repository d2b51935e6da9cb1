"""`--sample` and `--budget`: which frames are computed and scored, and what the tables say about them."""

import csv
import re
import shutil
import subprocess
import time
from pathlib import Path
from statistics import fmean
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import skimage
import torch

import oasis
from oasis.benchmark import runner
from oasis.benchmark.execution import jobs as execution
from oasis.benchmark.execution import sampling
from oasis.benchmark.leaderboard.cells import UNDECIDED
from oasis.benchmark.methods import inference
from oasis.benchmark.planning import plan_summary
from oasis.benchmark.request import BenchRequest, format_budget
from oasis.benchmark.steps import publishing, run_plan, scoring
from oasis.cli import main
from oasis.core.files import tables
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.errors import UserError
from oasis.score.sampling import clip_order, frame_order, sample_pairs

pytestmark = pytest.mark.usefixtures("no_alignment_check")
FRAMES = 20
HEIGHT, WIDTH = 18, 22
WARPING = "ewarp@dis-full-occ-x1000"


def write_clips(names, frames=FRAMES):
    generator = np.random.default_rng(0)
    photo = skimage.data.astronaut()
    for role in ("gt", "lq"):
        Path("clips", role).mkdir(parents=True, exist_ok=True)
    for index, name in enumerate(names):
        crops = [photo[30 * index :, 150 + 3 * number :][: 4 * HEIGHT, : 4 * WIDTH] for number in range(frames)]
        gt = frames_to_tensor(np.stack(crops))
        noise = generator.normal(size=(frames, 3, HEIGHT, WIDTH)) * generator.uniform(0, 4, (frames, 1, 1, 1))
        lq = torch.nn.functional.avg_pool2d(gt.float(), 4) + torch.from_numpy(noise)
        write_clip(f"clips/gt/{name}.mkv", gt, 25)
        write_clip(f"clips/lq/{name}", lq.round().clamp(0, 255).byte(), 25)


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch, undrawn):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        "oasis.benchmark.methods.inference.record_drift", lambda *_: None
    )  # it would call the models again


def counting(counts, *, layout="bchw", mode="bilinear", on_frames=lambda count: None):
    """Return a model that records how many frames of the real clips it gets."""

    def upscale(frames):
        if frames.shape[-2:] == (HEIGHT, WIDTH):
            counts.append(len(frames))
            on_frames(len(frames))
        mixed = frames if layout == "bchw" else 0.9 * frames + 0.1 * frames.mean(0)
        return torch.nn.functional.interpolate(mixed, scale_factor=4, mode=mode)

    return oasis.load_model(upscale, layout=layout, value_range="0..1", size_multiple=1, min_size=1, stateful=False)


def run(methods, **options):
    return oasis.bench(methods, **{"data": "clips", "metrics": "psnr@rgb", "timing": False, "version": "1"} | options)


def samples(method, out="runs/bench"):
    (path,) = Path(out, "results/estimates").glob(f"{method}-*.csv")
    rows = tables.read_rows(path, tables.Estimate)[0]
    return {(row.clip, row.measure): row.parse_sample(row.sample) for row in rows if row.status == "ok"}


@pytest.mark.parametrize(("text", "seconds"), [("30m", 1800), ("1h30m", 5400), (" 2 H", 7200), ("90", 90), (0.5, 0.5)])
def test_a_budget_is_read_in_seconds(text, seconds):
    assert BenchRequest(budget=text).budget == seconds


@pytest.mark.parametrize(
    ("seconds", "text"), [(5, "1m"), (3500, "59m"), (3601, "1h10m"), (7100, "2h"), (100320, "28h"), (270000, "3d3h")]
)
def test_an_advised_budget_is_rounded_up_to_readable_units(seconds, text):
    assert format_budget(seconds) == text
    assert BenchRequest(budget=text).budget >= seconds


@pytest.mark.parametrize(
    "option",
    [
        "--sample=0",
        "--sample=-2",
        "--sample=1.5",
        "--seed=-1",
        *(f"--budget={t}" for t in ("0", "-5m", "3x", "nan", "")),
    ],
)
def test_a_bad_value_is_named_before_anything_is_written(option, capsys):
    assert main(["bench", option]) == 2
    assert option.partition("=")[0] in capsys.readouterr().err
    assert not Path("runs").exists()


def test_a_policy_that_selects_frames_cannot_be_sampled():
    with pytest.raises(UserError, match="--align common"):
        oasis.bench("bicubic", sample=2, align="common")


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_a_larger_sample_and_the_full_run_compute_each_frame_once():
    write_clips("ab")
    counts = []
    for size in (2, 5):
        run({"mine": counting(counts)}, sample=size, seed=3)
        assert sum(counts) == 2 * size
    sampled = samples("mine")
    exact = run({"mine": counting(counts)}, sample=1000, seed=3).values
    assert sum(counts) == 2 * FRAMES
    assert list(exact["status"]) == ["ok"]
    assert not list(Path("runs/bench/results/estimates").iterdir())
    means = []
    for clip in "ab":
        lq, gt = (read_clip(f"clips/{path}").frames.double() for path in (f"lq/{clip}", f"gt/{clip}.mkv"))
        error = torch.nn.functional.interpolate(lq, scale_factor=4, mode="bilinear").round() - gt
        psnr = (10 * torch.log10(255**2 / error.square().mean((1, 2, 3)))).tolist()
        expected = {frame: psnr[frame] for frame in frame_order(FRAMES, 3, clip)[:5]}
        assert sampled[clip, "psnr@rgb"] == pytest.approx(expected, abs=0.01)
        means.append(fmean(psnr))
    assert exact["value"][0] == pytest.approx(fmean(means), abs=0.01)


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_a_fixed_sample_runs_a_method_once_per_clip_however_short_its_rounds_are(monkeypatch):
    write_clips("ab")
    monkeypatch.setattr(sampling, "MAX_ROUND_SECONDS", 1e-6)
    with mock.patch.object(inference, "write_output", wraps=inference.write_output) as write_output:
        run({"mine": counting([])}, sample=2, metrics=f"psnr@rgb,{WARPING}")
    assert write_output.call_count == 2
    assert [len(values) for values in samples("mine").values()] == [2] * 4


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables", "warm_processes")
def test_sampled_scores_equal_those_of_the_full_run_for_any_workers_and_any_kind_of_method():
    write_clips("ab")
    metrics = f"psnr@rgb-every10,{WARPING},psnr@y-pooled"
    run("bicubic", out="full")
    shutil.copytree("full/work/outputs/clips/bicubic", "theirs", ignore=shutil.ignore_patterns("checked"))
    frames = oasis.evaluate("theirs", "clips/gt", metrics=f"psnr@rgb,{WARPING}", per="frame")
    run(["bicubic", "theirs"], sample=3, metrics=metrics)
    assert samples("bicubic") == samples("theirs")
    for (clip, metric), part in frames.groupby(["clip", "measure"]):
        drawn = sample_pairs(FRAMES, 3, 0, clip) if metric == WARPING else frame_order(FRAMES, 0, clip)[:3]
        assert samples("bicubic")[clip, metric] == {frame: part["value"].iloc[frame] for frame in drawn}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("oasis.benchmark.planning.planner.FRAMES_FOR_WORKERS", 0)
        run("bicubic", sample=3, metrics=f"psnr@rgb,{WARPING}", workers=2, out="two")
    assert samples("bicubic", "two") == {key: part for key, part in samples("bicubic").items() if len(part) > 1}


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("only_tables")
def test_an_interrupted_sample_resumes_with_equal_scores_also_if_outputs_are_deleted():
    def interrupt(count):
        if sum(counts) == 7:
            raise KeyboardInterrupt

    write_clips("abc")
    counts = []
    with pytest.raises(KeyboardInterrupt):
        run({"mine": counting(counts, on_frames=interrupt)}, sample=4, delete_outputs=True)
    counts.clear()
    for _ in range(2):
        run({"mine": counting(counts)}, sample=4, delete_outputs=True)
        assert sum(counts) <= 8
    assert not list(Path("runs").rglob("*.mkv"))
    run({"mine": counting([])}, sample=4, out="once")
    assert samples("mine") == samples("mine", "once")


@pytest.mark.slow
@pytest.mark.usefixtures("latex")
def test_whole_clip_methods_get_random_whole_clips_and_every_table_shows_the_error(capsys):
    names = "abcdefghij"
    write_clips(names)
    counts = []
    Path("paper.csv").write_text("method,psnr\nPublished,30.1\n")
    methods = {"video": counting(counts, layout="tchw"), "image": counting([]), "twin": counting([])}
    result = run(methods, sample=4, reported="paper.csv")
    assert counts == [FRAMES] * 8
    assert {clip for clip, _ in samples("video")} == set(clip_order(names, 0)[:8])
    with Path("runs/bench/table.csv").open(encoding="utf-8") as file:
        rows = {row["method"]: row for row in csv.DictReader(file)}
    assert [rows["video"][key] for key in ("status", "clips", "frames")] == ["estimate", "8", "32"]
    assert float(rows["video"]["sampling_error"]) > float(rows["image"]["sampling_error"]) > 0
    (table,) = result.tables
    assert [line.title for line in table.lines] == list(methods)
    assert {line.cells[0].sign for line in table.lines if line.cells[0].best} == {UNDECIDED}
    value = f"{float(rows['image']['value']):.2f}"
    assert f"{value} ± " in str(result) and f"{value} ± " in result._repr_markdown_()
    assert (result.order, len(result.reported)) == (tuple(methods), 1)
    for name in ("table.md", "leaderboard.md", "index.html", "table.tex", "leaderboard.tex"):
        sign = r"$\pm$" if name.endswith("tex") else "±"
        assert f"{value} {sign} " in Path("runs/bench", name).read_text(encoding="utf-8")
    subprocess.run(["pdflatex", "-halt-on-error", "runs/bench/table.tex"], check=True, capture_output=True)
    files = ["runs/bench/methods/image.yaml", "runs/bench/results/estimates/image-clips.csv"]
    assert main(["report", "--folder", "runs/bench", "--check", *files]) == 2
    assert "estimates from a sample" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.exhaustive
def test_one_frame_gives_no_bound_and_never_replaces_an_exact_score():
    write_clips("ab")
    run("bicubic")
    exact = Path("runs/bench/results/measured/bicubic-clips.csv")
    before = exact.read_bytes()
    result = run("bicubic", sample=1)
    (row,) = result.values.to_dict("records")
    assert (row["status"], row["sampling_error"], row["frames"]) == ("estimate", None, 2)
    assert "2 frames per clip" in row["reason"]
    assert result.tables[0].lines[0].cells[0].text.startswith("≈")
    assert exact.read_bytes() == before


@pytest.fixture
def clock(monkeypatch):
    """A clock that only the models advance."""
    clock = SimpleNamespace(now=time.monotonic())
    fake = SimpleNamespace(**vars(time) | dict.fromkeys(("monotonic", "perf_counter"), lambda: clock.now))
    steps = (runner, publishing, run_plan, scoring)
    for module in (*steps, execution, sampling, "oasis.benchmark.costs.jobs", "oasis.benchmark.methods.inference"):
        monkeypatch.setattr(f"{getattr(module, '__name__', module)}.time", fake)
    monkeypatch.setattr(publishing, "PUBLISHING_SECONDS", 1e9)
    clock.taking = lambda seconds: lambda count: setattr(clock, "now", clock.now + seconds * count)
    return clock


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_a_budget_is_shared_and_kept_and_a_repeated_command_goes_on(clock):
    write_clips("abcd", 40)
    methods = {
        "slow": counting([], layout="tchw", on_frames=clock.taking(10)),
        "fast": counting([], on_frames=clock.taking(10)),
    }
    reached = []
    for budget in (1000, 300):
        start = clock.now = time.monotonic()
        values = run(methods, budget=budget).values.set_index("method")
        assert clock.now - start == pytest.approx(budget, abs=80)  # one job of eight frames
        assert values["clips"].to_dict() == {"fast": 4, "slow": 1}
        assert "needs about 7 min" in values["reason"]["slow"]
        reached.append(values["frames"]["fast"])
    assert reached[1] - reached[0] == pytest.approx(30, abs=8)
    clock.now = time.monotonic()
    assert set(run(methods, budget="1d").values["status"]) == {"ok"}


@pytest.mark.slow
def test_a_method_that_cannot_fit_is_listed_with_its_time(monkeypatch, capsys):
    write_clips("a")
    monkeypatch.setattr("oasis.benchmark.planning.planner.typical_seconds", lambda *_: 1e6)
    assert main(["bench", "--data", "clips", "--methods", "bicubic", "--dry-run"]) == 0
    assert "--budget" in capsys.readouterr().out
    assert main(["bench", "--data", "clips", "--methods", "bicubic", "--budget", "1m", "--seed", "0"]) == 0
    assert re.search(r"Bicubic.*not fit.*--budget \d+[mhd]", capsys.readouterr().out)
    result = run("bicubic", budget="1m")
    assert result.complete
    assert result.values["value"].isna().all()
    assert "needs about" in " ".join(str(result).split())


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("only_tables")
def test_cheap_cells_of_every_dataset_get_an_error_bar_before_a_costly_one_grows(clock):
    for name, clips in (("many", "abcdefghij"), ("few", "k")):
        write_clips(clips)
        shutil.move("clips", f"sets/{name}")
    methods = {"slow": counting([], on_frames=clock.taking(100)), "fast": counting([], on_frames=clock.taking(10))}
    clock.now = time.monotonic()
    run(methods, data="sets", sets="few", sample=1)  # shows their speeds
    clock.now = time.monotonic()
    values = run(methods, data="sets", budget=300).values.set_index("method")
    assert values["sampling_error"]["fast"].notna().all()
    assert values["sampling_error"]["slow"].isna().all()


def timed_methods(clock, **seconds):
    """Return frame-wise methods of these seconds per frame, which a run on one clip has shown to the benchmark."""
    write_clips("abcdefghij")
    methods = {name: counting([], on_frames=clock.taking(taken)) for name, taken in seconds.items()}
    clock.now = time.monotonic()
    run(methods, clips=1, sample=2)
    clock.now = time.monotonic()
    return methods


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("only_tables")
def test_methods_of_similar_cost_are_compared_before_one_of_them_gets_an_error_bar(clock):
    values = run(timed_methods(clock, fast=10, slower=11), budget=130).values
    assert values["clips"].min() >= 3
    assert values["clips"].nunique() == 1


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("only_tables")
def test_the_budget_that_the_plan_names_gives_a_slow_method_its_error_bar(clock, monkeypatch):
    methods = timed_methods(clock, fast=1, slow=100)
    lines = []
    describe = plan_summary.describe_misfits
    monkeypatch.setattr(plan_summary, "describe_misfits", lambda *arguments: lines.extend(describe(*arguments)) or ())
    assert run(methods, budget=30).values.set_index("method")["sampling_error"].isna()["slow"]
    (minutes,) = re.findall(r"slow will not fit.*--budget (\d+)m", "\n".join(lines))
    assert 1000 < 60 * int(minutes) < 2000  # five more clips take 1,000 s
    clock.now = time.monotonic()
    assert run(methods, budget=f"{minutes}m").values["sampling_error"].notna().all()


ERROR = "def error(output, gt):\n    return {} * (output - gt).square().mean()\nerror.lower_better = True\n"


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("only_tables")
def test_a_custom_metric_is_sampled_briefly_and_scored_again_after_an_edit(capsys):
    write_clips(["a"], frames=4)
    Path("own.py").write_text(ERROR.format(1))
    command = ["bench", "--data", "clips", "--methods", "bicubic", "--no-timing", "--workers", "1", "--sample", "2"]
    assert main([*command, "--metrics", "psnr@rgb,own.py:error"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) <= 14
    first = samples("bicubic")
    errors = first["a", "error@own-lower"]
    assert len(errors) == 2
    assert _values(errors) == pytest.approx(10 ** (-_values(first["a", "psnr@rgb"]) / 10), rel=1e-3)

    Path("own.py").write_text(ERROR.format(100))
    assert main([*command, "--metrics", "psnr@rgb,own.py:error"]) == 0
    assert _values(samples("bicubic")["a", "error@own-lower"]) == pytest.approx(100 * _values(errors), rel=1e-3)

    values = run(["bicubic"], metrics={"brightness": lambda output: output.mean()}).values
    brightness = read_clip("clips/gt/a.mkv").frames.float().mean().item() / 255
    assert values["value"].item() == pytest.approx(brightness, rel=0.01)
    assert main([*command, "--metrics", "own.py:missing"]) == 2


def _values(sample):
    return np.array(list(dict(sample).values()))
