"""Measure the time saved and the quality lost by using fewer tokens or a frame cache in the tiny network.

Each design starts from the trained network and is fine-tuned for `--steps` on the same crops. What a larger patch size
has to relearn counts against it, and its quality is not reported without training. An interrupted run resumes.

Arguments:
    --steps INT=3000         fine-tuning steps; 0 skips training
    --runs PLACE=runs/designs  folder for checkpoints
    --figure PLACE           plot quality against time
"""

from dataclasses import replace
from pathlib import Path

import pandas as pd
import torch
import torch.nn.functional as F
from einops import repeat
from profile_model import case_name, upscaling_call
from profiler import Profile, run_profiler
from torch import Tensor

from oasis.attention.kernels import sdpa
from oasis.core import files
from oasis.core.pages import charts, plotting
from oasis.core.runs.store import Store
from oasis.data import builtin
from oasis.model.dit import Tokens
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.score import intervals
from oasis.score.metrics.pixel import psnr_y
from oasis.train import publish
from oasis.train.dataset import ClipCrops
from oasis.train.loop import TrainingRun, train
from oasis.train.parallel import Processes
from oasis.train.stages import PRESETS, SCHEDULES, CropSize

CLIP = (17, 48, 80)


class FrameCacheTokens(Tokens):
    """Every latent frame sees itself and the one before, whose keys and values a stream would keep."""

    def attend(self, q: Tensor, k: Tensor, v: Tensor, patterns: object, backend: str) -> Tensor:
        """Return attention, frame by frame."""
        size = self.grid.h * self.grid.w
        frames = [slice(t * size, (t + 1) * size) for t in range(self.grid.t)]
        visible = [slice(max(0, frame.start - size), frame.stop) for frame in frames]
        parts = [
            F.scaled_dot_product_attention(q[:, :, i], k[:, :, j], v[:, :, j])
            for i, j in zip(frames, visible, strict=True)
        ]
        return torch.cat(parts, dim=2)


def trained_network() -> Oasis:
    model = load_model("tiny").model
    model.unfold_constants()
    return model


def network_with_frame_cache() -> Oasis:
    model = trained_network()
    model.dit.make_tokens = FrameCacheTokens
    return model


def network_with_quarter_of_tokens() -> Oasis:
    """Return the network with a token for each 2x2 latents: at first their mean, and the same answer for all four."""
    plain = trained_network()
    model = Oasis(replace(plain.config, dit=replace(plain.config.dit, patch=(1, 2, 2))))
    state = plain.state_dict()
    embedding = "dit.patch_embedding.weight"
    head = "dit.head.projection"
    state[embedding] = repeat(state[embedding] / 4, "o i 1 1 1 -> o i 1 2 2")
    for part in ("weight", "bias"):
        state[f"{head}.{part}"] = torch.cat(4 * [state[f"{head}.{part}"]])
    model.load_state_dict(state)
    return model


DESIGNS = {
    "as it is": trained_network,
    "cache of one latent frame": network_with_frame_cache,
    "a quarter of the tokens": network_with_quarter_of_tokens,
}


def profile_designs(timings: Profile, steps: int, runs: Path, figure: Path | None) -> list[str]:
    if figure:
        files.check_overwrite([figure], may_replace=plotting.is_oasis_figure)
    models = {name: build().to(timings.setting.device) for name, build in DESIGNS.items()}
    if steps:
        train_designs(models, steps, runs, timings.setting.device)
    for model in models.values():
        model.eval().requires_grad_(False).fold_constants()
    first = next(iter(models))
    # Without training, other patches know nothing yet.
    evaluated = {name: model for name, model in models.items() if steps or model.config == models[first].config}
    gained = gains_over_bicubic(evaluated)
    timings.time(
        {name: upscaling_call(model, CLIP, timings.setting, sdpa.PLAIN) for name, model in models.items()},
        {name: {"subject": name} for name in models},
        {},
        what="model",
        case=case_name(CLIP),
        backend=sdpa.PLAIN,
        baseline=first,
        frames=CLIP[0],
    )
    trained = f"after {steps} steps of training" if steps else "without further training"
    lines = []
    for name, gain in gained.items():
        difference = intervals.mean_with_interval(gain - gained[first])
        against = f"{difference.value:+.3f} ({difference.low:+.3f} .. {difference.high:+.3f}) over the first"
        lines.append(f"{name}: {gain.mean():+.3f} dB PSNR-Y over bicubic, {against}, {trained}")
    if figure:
        draw_gain_against_time(gained, timings, figure)
    return lines


def gains_over_bicubic(models: dict[str, Oasis]) -> pd.DataFrame:
    """Return the PSNR-Y that networks (columns) gain on the held-out clips (rows)."""
    pairs = list(publish.held_out_pairs(None))
    bicubic = {pair.name: psnr_y(publish.upscale_bicubically(pair), pair.hr) for pair in pairs}
    gains = {}
    for name, model in models.items():
        upscale = publish.upscaling_method(model)
        gains[name] = {pair.name: psnr_y(upscale(pair), pair.hr) - bicubic[pair.name] for pair in pairs}
    return pd.DataFrame(gains)


def draw_gain_against_time(gained: pd.DataFrame, timings: Profile, figure: Path) -> None:
    times = {row.subject: 1000 * row.p50 / row.frames for row in timings.rows}
    points = pd.DataFrame({"x": times, "value": gained.mean()}).dropna().rename_axis("series").reset_index()
    chart = charts.scatter_chart(
        points, xlabel="ms per frame", ylabel="PSNR-Y over bicubic, dB", xlim=(0, None), ylim=(0, None)
    )
    figure.write_bytes(plotting.render_figure(chart, "png"))


def train_designs(models: dict[str, Oasis], steps: int, folder: Path, device: str) -> None:
    """Train every design for as many steps on the same crops of the built-in training clips."""
    Store(folder).check_settings({"steps": steps})  # what other steps left would count as finished
    clips = ClipCrops(
        {name: builtin.render_clip(name, height=256, width=384).hr for name in builtin.builtin_clip_names("train")},
        "moderate",
    )
    size = CropSize(batch=8, frames=9, height=64, width=64)
    stage = replace(PRESETS["tiny"].stages[0], steps=steps, learning_rate=3e-4, sizes=(size,))
    for name, model in models.items():
        run = TrainingRun(
            source=clips,
            schedule=SCHEDULES["constant"],
            stages=(stage,),
            folder=folder / name.replace(" ", "-"),
            seed=0,
            processes=Processes(device=device),
        )
        train(model, run)


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, profile_designs))
