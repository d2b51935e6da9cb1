"""CKA against its definition, tokens that are known to repeat, parts left out; test_study.py reads the sections."""

import numpy as np
import pandas as pd
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from messages import raises_about
from mini_models import checkpoint, moving, network
from mini_pipelines import pipeline

from oasis.attention.patterns import GLOBAL, window
from oasis.data.clips import ClipSelection
from oasis.data.video.target import write_clip
from oasis.heads.models import load
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.studies.report import StudyRequest
from oasis.heads.studies.similarity import measure as similarity
from oasis.heads.studies.similarity import page, statistics
from oasis.model.checkpoint import LoadedWeights
from oasis.routing import FRAME, RoutingTable

pytestmark = pytest.mark.usefixtures("quick")


def small_adapter(**changes) -> OasisAdapter:
    return OasisAdapter(LoadedWeights(network(**changes), "0", False))


def run_without(full: OasisAdapter, layer: int, *parts: str) -> torch.Tensor:
    with similarity.replacing_outputs(torch.zeros_like, [full.blocks[layer].parts[part] for part in parts]):
        return full.run(moving(5, 16, 16))


@pytest.mark.parametrize(("part", "weights"), [("self-attention", "self_attention.output"), ("mlp", "mlp.down")])
def test_a_part_left_out_is_a_part_whose_weights_are_zero(part, weights):
    full, emptied = small_adapter(), small_adapter()
    state = emptied.loaded.model.state_dict()
    for name in ("weight", "bias"):
        state[f"dit.blocks.1.{weights}.{name}"].zero_()
    result = run_without(full, 1, part)
    assert torch.equal(result, emptied.run(moving(5, 16, 16)))
    assert not torch.equal(result, full.run(moving(5, 16, 16)))


def test_a_layer_without_its_parts_is_a_shorter_network():
    full, shorter = small_adapter(), small_adapter(layers=1)
    state = full.loaded.model.state_dict()
    shorter.loaded.model.load_state_dict({name: state[name] for name in shorter.loaded.model.state_dict()})
    assert torch.equal(run_without(full, 1, *full.blocks[1].parts), shorter.run(moving(5, 16, 16)))


@pytest.mark.parametrize("kind", ["oasis", "wan", "cogvideox-1.5"])
def test_head_outputs_and_the_residual_stream_are_recorded(kind, tmp_path):
    model = small_adapter(heads=3) if kind == "oasis" else load(f"diffusers:{pipeline(tmp_path, kind)}")
    frames, text = moving(9, 32, 48), model.description.text
    expected = {}

    def probe(call):
        expected[call.layer] = call.output()[0, :, text:].transpose(0, 1)

    with torch.inference_mode():
        model.run(frames, probe)
    recorded = statistics.record_forward(model, frames)
    assert {len(stream) for stream in recorded.stream} == {model.grid(frames).tokens}
    for layer, heads in enumerate(recorded.heads):
        assert torch.allclose(heads, expected[layer], atol=1e-5)
    with similarity.replacing_outputs(torch.zeros_like, list(model.blocks[0].parts.values())):
        skipped = statistics.record_forward(model, frames)
    assert torch.equal(skipped.stream[0], recorded.stream[0]) and torch.equal(skipped.stream[1], recorded.stream[0])


def test_constants_come_back_after_a_change():
    full = small_adapter()
    model = full.loaded.model
    model.fold_constants()
    frames = moving(5, 16, 16)
    before, prompt, timestep = full.run(frames), model.prompt.clone(), model.config.timestep
    for _, name, changed in similarity.model_changes(full):
        with changed:
            assert not torch.equal(full.run(frames), before), name
    assert torch.equal(full.run(frames), before)
    assert torch.equal(model.prompt, prompt) and model.config.timestep == timestep


def test_nothing_is_left_of_a_run_that_fails(undrawn, tmp_path):
    write_clip(tmp_path / "clip.mkv", moving(6, 32, 36), 25)
    model = checkpoint(tmp_path / "little", layers=1, heads=2)
    request = StudyRequest(model=str(model), data=str(tmp_path / "clip.mkv"), cut=ClipSelection(frames=5))
    with raises_about("heads 4 2"):
        similarity.run(request, tmp_path / "out")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["clip.mkv", "little"]


def test_rebuilding_the_pages_leaves_the_tables_unchanged(undrawn, tmp_path):
    write_clip(tmp_path / "007.mkv", moving(5, 32, 36), 25)  # a name that pandas reads as a number
    model = checkpoint(tmp_path / "little", layers=2, heads=2)
    request = StudyRequest(model=str(model), data=str(tmp_path / "007.mkv"), cut=ClipSelection(frames=5))
    out = similarity.run(request, tmp_path / "out").parent
    (out / "profile").rename(tmp_path / "profile")  # as in the report of `oasis study`
    tables = {path: path.read_bytes() for path in out.rglob("*.csv")}
    (out / "layers" / "index.html").unlink()
    page.write_page(out)
    assert (out / "layers" / "index.html").exists()
    assert len(tables) == 6 and {path: path.read_bytes() for path in tables} == tables


def by_matrices(x: torch.Tensor, y: torch.Tensor) -> float:
    """HSIC of the linear kernels, as Kornblith et al. define it, through n x n matrices."""
    n = len(x)
    centre = torch.eye(n, dtype=torch.float64) - 1 / n

    def hsic(a: torch.Tensor, b: torch.Tensor) -> float:
        return float((centre @ a @ a.T @ centre @ b @ b.T).trace())

    return hsic(x, y) / (hsic(x, x) * hsic(y, y)) ** 0.5


@given(st.integers(0, 1000), st.integers(3, 12), st.integers(1, 4), st.integers(1, 5))
def test_cka_is_that_of_the_matrices_of_tokens(seed, n, d, e):
    generator = torch.Generator().manual_seed(seed)
    one, other = (torch.randn(n, 2, width, generator=generator, dtype=torch.float64) + 3 for width in (d, e))
    result = statistics.cka(one, other)
    for a in range(2):
        for b in range(2):
            assert float(result[a, b]) == pytest.approx(by_matrices(one[:, a], other[:, b]), rel=1e-9, abs=1e-12)


def test_rotation_scale_and_shift_do_not_show_and_constants_score_nothing():
    x = torch.randn(50, 1, 4, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    rotation = torch.linalg.qr(torch.randn(4, 4, generator=torch.Generator().manual_seed(1), dtype=torch.float64)).Q
    assert float(statistics.cka(x, 3 * x @ rotation + 7)) == pytest.approx(1, abs=1e-12)
    assert float(statistics.cka(x, torch.ones_like(x))) == 0


def test_tokens_that_moved_are_found_where_the_motion_leads():
    before = torch.randn(6, 8, 10, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    now = before.roll((1, 2), dims=(1, 2))  # what is at (y, x) now was at (y - 1, x - 2)
    motion = torch.tensor([-2.0, -1.0], dtype=torch.float64).expand(8, 10, 2)
    result = statistics.compare_tokens(now, before, motion, seed=0)
    assert result["moved"] == pytest.approx((1, 1), abs=1e-12)
    for predictor in ("same", "beside", "elsewhere"):
        cosine, explained = result[predictor]
        assert abs(cosine) < 0.3 and explained == pytest.approx(-1, abs=0.5)


def test_a_clip_without_motion_repeats_at_the_same_position():
    still = torch.randn(3, 4, 5, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    result = statistics.compare_tokens(still, still, torch.zeros(4, 5, 2, dtype=torch.float64), seed=0)
    assert result["same"] == pytest.approx((1, 1)) and result["moved"] == pytest.approx((1, 1))


def test_motion_is_in_tokens_and_leads_backwards():
    generator = np.random.default_rng(0)
    wide = torch.from_numpy(generator.integers(0, 256, (3, 96, 160), dtype=np.uint8)).float()
    wide = torch.nn.functional.avg_pool2d(wide, 9, 1, 4).round().to(torch.uint8)
    clip = torch.stack(
        [wide[:, :64, 40 - 2 * t : 120 - 2 * t] for t in range(5)]
    )  # content moves right by 2 pixels a frame
    (motion,) = statistics.token_motion(clip[[0, 4]], (16, 16))
    assert motion.shape == (4, 5, 2)
    assert motion[1:3, 1:4].mean((0, 1)).tolist() == pytest.approx([-8 / 16, 0], abs=0.05)


def test_motion_out_of_the_frame_leaves_no_token():
    frame = torch.ones(2, 3, 3)
    with pytest.raises(ValueError, match="too strong"):
        statistics.compare_tokens(frame, frame, torch.full((3, 3, 2), 9.0), seed=0)


def _statistics(kinds: str, clips: int = 4) -> tuple[pd.DataFrame, RoutingTable]:
    """Heads of three clear kinds, with a little noise from clip to clip."""
    generator = np.random.default_rng(0)
    centres = {"G": (1.0, 1.0, 7.0), "F": (0.1, 0.9, 4.0), "W": (0.9, 0.1, 2.0)}
    rows = []
    for clip in range(clips):
        for head, kind in enumerate(kinds):
            frame, cell, entropy = np.array(centres[kind]) + generator.normal(0, 0.02, 3)
            for pattern, value in (("frame", frame), ("window-8x8", cell)):
                same = {"entropy_mean": entropy, "dist_t": frame, "dist_xy": cell, "self_mass": 0.1}
                rows.append({"clip": f"c{clip}", "layer": 0, "head": head, "pattern": pattern, "kl_rel": value, **same})
    patterns = {"G": GLOBAL, "F": FRAME, "W": window(8, 8)}
    return pd.DataFrame(rows), RoutingTable(model="m", weights_sha256="0", patterns=patterns, layers=(kinds,))


def test_three_clear_kinds_are_three_groups():
    heads, table = _statistics("GGGFFFWWW")
    clusterings, groups = statistics.group_heads(heads, table, seed=0)
    best = clusterings.loc[clusterings["silhouette"].idxmax()]
    assert (best.k, best.rand, best.steady) == (3, 1, 1) and best.silhouette > 0.9
    assert best.rand_low == 1 and best.rand_chance < 0.6
    assert len(groups.drop_duplicates(["group", "pattern"])) == 3


def test_clusters_unrelated_to_the_patterns_stay_below_the_random_baseline():
    heads, table = _statistics("GGGGFFFFWWWW")
    dealt = RoutingTable(model="m", weights_sha256="0", patterns=table.patterns, layers=("GFWGGFWFGFWW",))
    clusterings, _ = statistics.group_heads(heads, dealt, seed=0)
    best = clusterings.loc[clusterings["silhouette"].idxmax()]
    assert best.rand < best.rand_chance


def test_features_of_all_clips_are_the_plain_means():
    heads, _ = _statistics("GFWG")
    expected = heads.groupby(["layer", "head", "pattern"])["kl_rel"].mean().unstack().to_numpy()
    expected = (expected - expected.mean(0)) / expected.std(0)
    assert statistics.head_features(heads, sorted(heads["clip"].unique()))[:, :2] == pytest.approx(expected)
