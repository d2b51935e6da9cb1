import dataclasses
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import av
import numpy as np
import pytest
import yaml
from av.video.reformatter import ColorRange, Colorspace
from code_edits import edited_code, with_statement
from messages import assert_mentions

import oasis
from oasis.cli import main
from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.data import builtin, cards
from oasis.data.degrade.recipes import FIXED
from oasis.data.video import source
from oasis.data.video.reading import frame_tensors
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score import registry
from oasis.score.clip import ClipScores
from oasis.score.execution import ScoreOutcome, preview, run
from oasis.score.request import ScoreRequest, plan

METRICS = "psnr@rgb,psnr@y-crop4,ssim@y"


def copied(pairs: Path, to: Path) -> Path:
    shutil.copytree(pairs, to)
    return to


def planned(root: Path, **more: object) -> ScoreRequest:
    return ScoreRequest(**{"outputs": root / "outputs", "gt": root / "gt", "metrics": METRICS, **more})  # type: ignore[arg-type]


def scored(root: Path, out: Path, *, workers: int = 1, **more: object) -> tuple[ScoreOutcome, list[Score]]:
    done = run(plan(planned(root, **more)), out, workers=workers, per_frame=True)
    return done, tables.read_rows(out / "scores.csv", Score)[0]


@pytest.fixture(scope="module")
def whole(pairs: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return what a run over all clips left, in one process and without a stop."""
    out = tmp_path_factory.mktemp("whole")
    done, _ = scored(pairs, out)
    assert done.complete
    return out


def same_bytes(one: Path, other: Path) -> bool:
    names = ("scores.csv", "clips.csv", "summary.csv", "frames.csv")
    return [(one / name).read_bytes() for name in names] == [(other / name).read_bytes() for name in names]


@pytest.mark.slow
def test_values_are_those_of_the_definition(pairs: Path, whole: Path) -> None:
    rows = tables.read_rows(whole / "scores.csv", Score)[0]
    assert [(row.clip, row.measure) for row in rows] == [
        (clip, metric) for clip in ("000", "001", "002") for metric in METRICS.split(",")
    ]
    gt, output = (
        np.stack(list(source.frame_arrays(pairs / name))).astype(float) for name in ("gt/001.mkv", "outputs/001")
    )
    expected = (10 * np.log10(255**2 / ((gt - output) ** 2).mean(axis=(1, 2, 3)))).mean()
    (row,) = [row for row in rows if (row.clip, row.measure) == ("001", "psnr@rgb")]
    assert row.value == pytest.approx(expected, abs=1e-6)
    assert (row.frames, row.align, row.status) == (6, "none", "ok")


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_two_workers_write_the_same_bytes(pairs: Path, tmp_path: Path) -> None:
    """Also of a measure of one's own, which each of them has to find in its file."""
    metric_file = tmp_path / "mine.py"
    metric_file.write_text("def error(output, truth): return (output - truth).abs().mean()", encoding="utf-8")
    arguments = pairs / "outputs", pairs / "gt", f"{METRICS},{metric_file}:error"
    one, two = (oasis.evaluate(*arguments, per="frame", out=tmp_path / str(count), workers=count) for count in (1, 2))
    assert one["measure"].nunique() == 4 and one.equals(two)
    assert same_bytes(tmp_path / "1", tmp_path / "2")


def test_a_changed_clip_is_the_only_one_scored_again(pairs: Path, whole: Path, tmp_path: Path) -> None:
    root = copied(pairs, tmp_path / "data")
    shutil.copytree(whole, tmp_path / "out")
    before = tables.read_rows(whole / "scores.csv", Score)[0]
    shutil.copy(root / "gt" / "000.mkv", root / "outputs" / "000.mkv")
    assert "3 of 9 values" in preview(plan(planned(root)), tmp_path / "out")[1]
    _, after = scored(root, tmp_path / "out")
    assert [row for row in after if row.clip != "000"] == [row for row in before if row.clip != "000"]
    assert [row.value for row in after if row.measure == "psnr@rgb" and row.clip == "000"] == [60]


@pytest.mark.slow
def test_a_clip_that_a_metric_cannot_score_is_not_decoded_again(
    pairs: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    metrics = "psnr@rgb,colour@drift,lpips@alex"  # which needs 16 frames, and weights
    (first, rows), failed = scored(pairs, tmp_path, metrics=metrics, lq=pairs / "lq"), {"colour@drift", "lpips@alex"}
    assert {row.measure for row in rows if row.status != "ok"} == failed and not first.complete
    with monkeypatch.context() as patched:
        patched.setattr("oasis.score.decoded.frame_arrays", lambda path, **_: pytest.fail(f"{path} is decoded"))
        assert scored(pairs, tmp_path, metrics=metrics, lq=pairs / "lq") == (first, rows)
    with monkeypatch.context() as patched:
        patched.setattr(
            "oasis.score.decoded.frame_arrays", lambda path, **_: 1 / 0
        )  # an error of the program, which may be gone
        _, lost = scored(pairs, tmp_path, metrics="ssim@y")
    assert [row.status for row in lost + scored(pairs, tmp_path, metrics="ssim@y")[1]] == ["failed"] * 3 + ["ok"] * 3


@pytest.mark.parametrize(("changed", "left"), [("model/dit.py", 0), ("data/video/source.py", 9)])
def test_what_other_code_measured_is_measured_again(pairs: Path, whole: Path, changed: str, left: int) -> None:
    with edited_code({changed: with_statement}):
        assert f"{left} of 9 values" in preview(plan(planned(pairs)), whole)[1]


def cut_short(path: Path) -> None:
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


def become_a_folder(path: Path) -> None:
    path.unlink()
    path.mkdir()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "file", "message"),
    [
        (cut_short, "002.mkv", "002.mkv"),
        (Path.unlink, "000.mkv", "no output"),
        (become_a_folder, "001/00000003.png", "00000003.png"),
    ],
)
def test_a_clip_that_cannot_be_scored_is_a_failed_row_and_the_mean_says_so(
    pairs: Path, tmp_path: Path, spoil: Callable[[Path], None], file: str, message: str
) -> None:
    root = copied(pairs, tmp_path / "data")
    spoil(root / "outputs" / file)
    done, rows = scored(root, tmp_path / "out")
    assert not done.complete and "2/3" in done.lines[1]
    failed = [row for row in rows if row.status != "ok"]
    assert {(row.clip, row.status, row.value) for row in failed} == {(file[:3], "failed", None)}
    assert all(message in row.reason for row in failed)


@pytest.mark.slow
def test_weights_that_are_missing_are_a_row_of_their_own(pairs: Path, tmp_path: Path) -> None:
    done, rows = scored(pairs, tmp_path / "out", metrics="psnr@rgb,lpips@alex,dover@fused")
    assert not done.complete
    missing = [row for row in rows if row.measure != "psnr@rgb"]
    assert {row.status for row in missing} == {"unavailable"}
    assert [row.reason.rpartition(": ")[2] for row in missing] == ["oasis fetch alexnet", "oasis fetch dover"] * (
        len(missing) // 2
    )
    assert {row.status for row in rows if row.measure == "psnr@rgb"} == {"ok"}


@pytest.mark.slow
def test_a_cropped_output_is_rejected_until_the_policy_says_so(pairs: Path, tmp_path: Path) -> None:
    root = copied(pairs, tmp_path / "data")
    for path in sorted((root / "gt").iterdir()):
        frames = [frame[:, 8:, :112] for frame in frame_tensors(path)]
        (root / "outputs" / f"{path.stem}.mkv").unlink(missing_ok=True)
        shutil.rmtree(root / "outputs" / path.stem, ignore_errors=True)
        write_clip(root / "outputs" / path.name, frames, 25)
    done, rows = scored(root, tmp_path / "refused")
    assert {row.status for row in rows} == {"failed"}
    assert all(row.reason.endswith(": --align common") for row in rows), rows[0].reason
    for policy in ("common", "crop:left=0,top=8,width=112,height=88"):
        done, rows = scored(root, tmp_path / policy[:4], align=policy)
        assert done.complete
        assert {row.align for row in rows} == {policy}
        assert {row.value for row in rows if row.measure == "psnr@rgb"} == {60}
        assert "rows 8 to 95, columns 0 to 111, frames 0 to 5" in (tmp_path / policy[:4] / "clips.csv").read_text()


def test_a_part_of_a_dataset_is_rejected_until_the_policy_says_so(pairs: Path, tmp_path: Path) -> None:
    root = tmp_path / "vid4"
    for part in ("gt", "outputs"):
        (root / part).mkdir(parents=True)
        shutil.copy(pairs / part / "000.mkv", root / part / "calendar.mkv")
    arguments = {"dataset": "vid4", "metrics": "psnr@rgb", "limit": 1}
    _, (rejected,) = scored(root, tmp_path / "refused", **arguments)
    assert (rejected.status, rejected.value) == ("failed", None)
    assert_mentions(rejected.reason, "6 dataset 41")
    advised = rejected.reason.rsplit("--align ", 1)[1]
    _, (allowed,) = scored(root, tmp_path / "allowed", align=advised, **arguments)
    assert (allowed.status, allowed.align, allowed.frames) == ("ok", "common", 6)


@pytest.mark.slow
@pytest.mark.parametrize("faster", ["outputs", "gt"])
def test_a_clip_of_twice_the_frame_rate_is_rejected_with_the_cause(tmp_path: Path, faster: str) -> None:
    """Of a nearly still clip: its frames with equal numbers look alike, and would score as if they were right."""
    clip = np.repeat(builtin.render_clip("chelsea-zoom", frames=1, height=96, width=128, degraded=False).hr, 6, axis=0)
    clip[:, 40:44, 40:44] += np.arange(6, dtype=np.uint8)[:, None, None, None]
    paths = {name: tmp_path / f"{name}.mkv" for name in ("outputs", "gt")}
    for name, path in paths.items():
        write_clip(
            path, frames_to_tensor(np.repeat(clip, 2, axis=0) if name == faster else clip), 50 if name == faster else 25
        )
    for align in ("", "frames:start=0,count=6"):
        _, (row,) = scored(tmp_path, tmp_path / "out", metrics="psnr@rgb", align=align, **paths)
        assert row.status == "failed"
        assert_mentions(row.reason, "2 frames second")
        assert "(50 and 25 frames" in row.reason
        assert_mentions(row.reason, "framestep=2")
        assert "--align" not in row.reason
    write_clip(paths[faster], frames_to_tensor(clip), 50)  # equal frames, whatever rate the file states
    _, (row,) = scored(tmp_path, tmp_path / "out", metrics="psnr@rgb", **paths)
    assert row.value == 60


def test_without_ground_truth_reference_metrics_are_unavailable(pairs: Path, tmp_path: Path) -> None:
    _, rows = scored(pairs, tmp_path / "out", gt=None, metrics="sharpness@laplacian,psnr@y")
    assert {(row.measure, row.status) for row in rows} == {("sharpness@laplacian", "ok"), ("psnr@y", "unavailable")}


def test_a_larger_output_is_measured_at_its_own_size_beside_its_input(pairs: Path, tmp_path: Path) -> None:
    arguments = {"gt": None, "metrics": "sharpness@laplacian"}
    _, alone = scored(pairs, tmp_path / "alone", **arguments)
    _, beside = scored(pairs, tmp_path / "beside", lq=pairs / "lq", align="resize", **arguments)
    assert [row.value for row in beside] == [row.value for row in alone]


@pytest.mark.slow
def test_colours_are_compared_with_the_input(pairs: Path, tmp_path: Path) -> None:
    """With ground truth, without it, and of a crop: the same part of the input is seen."""
    root = tmp_path / "clips"
    for part in ("gt", "lq", "outputs"):
        (root / part).mkdir(parents=True)
    clip = builtin.render_clip("flower-turn", frames=16, height=96, width=128)
    lq, crop = np.stack([FIXED["bi-double"](frame) for frame in clip.hr]), clip.hr[:, :, 32:]
    for part, frames in (("gt", clip.hr), ("lq", lq), ("outputs", crop)):
        write_clip(root / part / "a.mkv", frames_to_tensor(np.ascontiguousarray(frames)), 25)
    card = tmp_path / "card.yaml"
    text = (Path(__file__).parents[2] / "datasets/vid4.yaml").read_text()
    data = yaml.safe_load(text) | {
        "name": "little",
        "hr_size": "128x96",
        "lr_size": "32x24",
        "layouts": [],
        "sha256": {},
    }
    card.write_text(yaml.safe_dump(data | {"clips": {"names": ["a"], "count": 1, "frames": 16, "total_frames": 16}}))
    arguments = {"dataset": str(card), "metrics": "colour@shift,colour@drift", "align": "crop:left=32,width=96"}
    _, with_gt = scored(root, tmp_path / "1", lq=root / "lq", **arguments)
    _, without = scored(root, tmp_path / "2", lq=root / "lq", gt=None, **arguments)
    assert [row.value for row in with_gt] == [row.value for row in without]
    assert all(row.value is not None and row.value < 0.5 for row in without), without
    _, missing = scored(root, tmp_path / "3", **arguments)
    assert {(row.status, "--lq" in row.reason) for row in missing} == {("unavailable", True)}


@pytest.mark.slow
def test_the_builtin_set_knows_its_motion(tmp_path: Path) -> None:
    (tmp_path / "ours").mkdir()
    write_clip(
        tmp_path / "ours" / "astronaut-zoom.mkv",
        frames_to_tensor(builtin.render_clip("astronaut-zoom", degraded=False).hr),
        25,
    )
    request = ScoreRequest(
        outputs=tmp_path / "ours", dataset="builtin", metrics="psnr@rgb,ewarp_excess@true-flow-x1000", limit=1
    )
    done = run(plan(request), tmp_path / "out")
    assert done.complete, done.lines
    rows = {row.measure: row.value for row in tables.read_rows(tmp_path / "out" / "scores.csv", Score)[0]}
    assert rows == {"psnr@rgb": 60, "ewarp_excess@true-flow-x1000": 0.0}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("positional", "by_option"),
    [(["outputs", "gt"], []), (["outputs"], ["--gt", "gt"]), ([], ["--outputs", "outputs", "--gt", "gt"])],
)
def test_two_paths_and_short_names_are_enough(
    pairs: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], positional: list[str], by_option: list[str]
) -> None:
    argv = [word if word.startswith("--") else str(pairs / word) for word in (*positional, *by_option)]
    assert main(["score", *argv, "--metrics", "psnr,ssim", "--out", str(tmp_path / "out"), "--workers", "1"]) == 0
    output = capsys.readouterr()
    assert "psnr means psnr@y" in output.err and "ssim means ssim@y" in output.err and "3/3" in output.out


@pytest.mark.parametrize("argv", [[], ["a", "b", "c"], ["a", "b", "--outputs", "c"]])
def test_paths_that_are_missing_or_too_many_are_rejected(capsys: pytest.CaptureFixture[str], argv: list[str]) -> None:
    assert main(["score", *argv]) == 2
    assert capsys.readouterr().err.strip().endswith(("--gt", "--outputs PATH"))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--metrics", "pnsr"], "neither a profile"),
        (["--metrics", "psnr@blue"], "metric 'psnr@blue'"),
        (["--dataset", "reds5"], "dataset 'reds5'"),
        (["--align", "trim:3"], "parse 'trim:3'"),
        (["--shift", "1"], "--shift is '1'"),
        (["--limit", "0"], "--limit is 0"),
        (["--gt", "nowhere"], "nowhere"),
    ],
)
def test_wrong_input_ends_with_a_message(
    pairs: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], options: list[str], message: str
) -> None:
    argv = [
        "score",
        "--outputs",
        str(pairs / "outputs"),
        "--gt",
        str(pairs / "gt"),
        "--out",
        str(tmp_path / "out"),
        *options,
    ]
    assert main(argv) == 2
    assert message in capsys.readouterr().err
    assert not (tmp_path / "out").exists()


def test_dry_run_writes_nothing(pairs: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    argv = [
        "score",
        "--outputs",
        str(pairs / "outputs"),
        "--gt",
        str(pairs / "gt"),
        "--out",
        str(tmp_path / "out"),
        "--dry-run",
    ]
    assert main([*argv, "--metrics", "dove"]) == 0
    assert "15 of 15 values" in capsys.readouterr().out
    assert not (tmp_path / "out").exists()


def test_metrics_list_shows_every_metric_profile_and_irreproducible_column(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["metrics", "list"]) == 0
    out = capsys.readouterr().out
    assert [name for name in (*registry.METRICS, *registry.PROFILES) if name not in out] == []
    assert "DOVER of DOVE, OASIS" in out
    assert main(["metrics", "list", "dove"]) == 0
    assert "DISTS" in capsys.readouterr().out


def test_every_profile_names_metrics_that_exist() -> None:
    for profile in registry.PROFILES.values():
        assert [registry.find(name).name for name in profile.measures] == list(profile.measures)


def test_datasets_are_listed_shown_and_checked(pairs: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["datasets", "list"]) == 0
    listed = capsys.readouterr().out
    assert [name for name in cards.card_names() if name not in listed] == []
    assert main(["datasets", "show", "reds4"]) == 0
    assert "011" in capsys.readouterr().out
    assert main(["datasets", "check", "vid4", str(pairs / "gt")]) == 1
    assert "missing" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("side", ["output", "reference"])
def test_the_matrix_of_untagged_video_is_fitted_or_stated_and_recorded(tmp_path: Path, side: str) -> None:
    clip = builtin.render_clip("chelsea-zoom", frames=3, height=192, width=256)
    gt, untagged = tmp_path / "truth.mkv", tmp_path / "untagged.mp4"
    write_clip(gt, frames_to_tensor(clip.hr), 25)
    with av.open(str(untagged), "w") as container:
        stream = container.add_stream("libx264", rate=25, options={"crf": "5"})
        stream.width, stream.height, stream.pix_fmt = 256, 192, "yuv444p"
        for pixels in clip.hr:
            frame = av.VideoFrame.from_ndarray(pixels, format="rgb24")
            frame = frame.reformat(format="yuv444p", dst_colorspace=Colorspace.ITU709, dst_color_range=ColorRange.MPEG)
            container.mux(stream.encode(frame))
        container.mux(stream.encode(None))
    clips = {"outputs": untagged, "gt": gt} if side == "output" else {"outputs": gt, "gt": untagged}
    _, (fitted,) = scored(tmp_path, tmp_path / "out", metrics="psnr@rgb", **clips)
    assert (tmp_path / "out/clips.csv").read_text().rstrip().endswith(f",matrix:{side}=709")
    _, (row,) = scored(tmp_path, tmp_path / "out", metrics="psnr@rgb", align=f"matrix:{side}=709", **clips)
    assert row.value is not None and row.value > 40 and row.align == f"matrix:{side}=709"
    assert (fitted.value, fitted.align) == (row.value, "none")


def test_a_frame_that_equals_its_reference_counts_60_db(tmp_path: Path) -> None:
    """One black frame in both clips: the mean stays finite, and whoever is off by a level there does not lose by it."""
    clip = builtin.render_clip("chelsea-zoom", frames=3, height=48, width=64, degraded=False).hr.copy()
    clip[0] = 0
    write_clip(tmp_path / "gt.mkv", frames_to_tensor(clip), 25)
    near, far = clip.astype(int), clip.astype(int)
    near[1:], far[1:], near[0, 0, 0] = near[1:] + 3, far[1:] + 6, 1
    values = {}
    for name, frames in (("near", near), ("far", far)):
        write_clip(tmp_path / f"{name}.mkv", frames_to_tensor(np.clip(frames, 0, 255).astype(np.uint8)), 25)
        arguments = {"outputs": tmp_path / f"{name}.mkv", "gt": tmp_path / "gt.mkv", "metrics": "psnr@rgb"}
        _, (row,) = scored(tmp_path, tmp_path / name, **arguments)
        values[name] = row.value
    assert 40 < values["far"] < values["near"] < 60


@pytest.mark.slow
@pytest.mark.parametrize("late", [False, True])
def test_clips_larger_than_memory_are_decoded_once(
    pairs: Path, whole: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, late: bool
) -> None:
    """The alignment check sees their first frames; a later mismatch is rejected as in other clips."""
    root, real, decoded = copied(pairs, tmp_path / "data"), source.frame_arrays, Counter[str]()

    def frame_arrays(path: Path, **options: object) -> Iterator[np.ndarray]:
        decoded[f"{path.parent.name}/{path.stem}"] += 1
        return real(path, **options)  # type: ignore[arg-type]

    if late:
        frames = list(frame_tensors(root / "gt" / "000.mkv"))
        write_clip(root / "outputs" / "000.mkv", [*frames[:2], *(frame.flip(1) for frame in frames[2:])], 25)
    monkeypatch.setattr("oasis.score.decoded.frame_arrays", frame_arrays)
    monkeypatch.setattr("oasis.score.decoded.CACHED_BYTES", 96 * 128 * 3)
    _, rows = scored(root, tmp_path / "out", lq=root / "lq")
    same = [row for row in rows if row.clip != "000" or not late]
    before = {(row.clip, row.measure): row for row in tables.read_rows(whole / "scores.csv", Score)[0]}
    assert same == [before[row.clip, row.measure] for row in same]
    again = {"gt/000": 2} if late else {}  # to find where its parts lie in the output
    assert decoded == dict.fromkeys(decoded, 1) | again
    assert all("registration places the output" in row.reason for row in rows if row not in same)


@pytest.mark.slow
def test_one_table_is_written_where_it_is_asked_for(
    pairs: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    arguments = [
        "score",
        str(pairs / "outputs"),
        str(pairs / "gt"),
        "--workers",
        "1",
        "--metrics",
        "psnr",
        "ssim",
        "--out",
    ]
    assert main([*arguments, "scores.csv"]) == 0
    assert {row.measure for row in tables.read_rows(tmp_path / "scores.csv", Score)[0]} == {"psnr@y", "ssim@y"}
    assert main([*arguments, "scores.csv"]) == 0  # what the same run wrote is replaced
    (tmp_path / "mine.csv").write_text("my,own\n")
    assert main([*arguments, "mine.csv"]) == 2
    assert (tmp_path / "mine.csv").read_text() == "my,own\n"


def test_tables_are_written_ever_more_rarely(pairs: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A table grows with its clips; written anew for each, thousands of clips would take hours."""
    planned = plan(ScoreRequest(outputs=pairs / "outputs", gt=pairs / "gt", metrics="psnr"))
    planned = dataclasses.replace(
        planned, jobs=tuple(dataclasses.replace(planned.jobs[0], clip=f"{n:03d}") for n in range(64))
    )
    monkeypatch.setattr("oasis.score.clip.score_together", lambda outputs: [ClipScores()])
    sizes: list[int] = []
    monkeypatch.setattr(tables, "write_rows", lambda *args: sizes.append(1))
    run(planned, tmp_path / "out")
    assert len(sizes) < 10
