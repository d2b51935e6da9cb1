"""Measure the quality loss of FP8 linear layers, using the plain torch reference on the held-out built-in clips.

Example: profile_fp8.py --model tiny --model tiny-routed --device cpu --csv fp8.csv

Arguments:
    --model NAME...  tiny, tiny-routed, a folder (default: tiny and tiny-routed)
    --frames N=17    frames per clip
    {device}
    --csv OUT.csv    also write the rows to this file
"""

import os
from dataclasses import dataclass, fields
from pathlib import Path

import pandas as pd
import torch
import torch.nn.functional as F
from jaxtyping import Float, UInt8
from scripts import run_script
from torch import Tensor

from oasis import __version__
from oasis.cli.options import DEVICE_OPTION
from oasis.core.files import tables
from oasis.data import builtin
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.model import fp8
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.score.devices import choose_device
from oasis.score.metrics.pixel import psnr_y

NUMBER_FORMATS = ("float32", "fp8", "bfloat16", "bfloat16 with fp8")
"""float32 first: it is what the others are compared with."""


class Rounded(fp8.Fp8Linear):
    """The reference: weights and every token's activations rounded to fp8, then an ordinary product in float32."""

    def forward(self, x: Float[Tensor, "*rows i"]) -> Float[Tensor, "*rows o"]:
        """Map the last axis; the output has the dtype of `x`."""
        rows = fp8.quantise_rows(x)
        product = F.linear(rows.values.float() * rows.scale, self.weight.float() * self.scale, self.bias.float())
        return product.to(x.dtype)


@dataclass(frozen=True, kw_only=True)
class Row:
    """What a kind of numbers does to a clip, or to all of them in the mean.

    PSNR-Y in dB: `truth` to the ground truth, `difference` how much more that is than float32's, `output` to float32's
    output. `error` is that of the transformer's prediction as a share of the spread of float32's: skip and decoder hide
    it from pixels.
    """

    model: str
    numbers: str
    clip: str
    truth: float
    difference: float
    output: float
    error: float


def load_network(name: str, kind: str, device: str) -> Oasis:
    model = load_model(name).model.to(device, torch.bfloat16 if kind.startswith("bfloat16") else torch.float32)
    return fp8.replace_linear_layers(model, Rounded) if kind.endswith("fp8") else model


@torch.no_grad()
def upscale_clip(
    model: Oasis, clip: builtin.BuiltinClip
) -> tuple[UInt8[Tensor, "t 3 y x"], Float[Tensor, "1 c t h w"]]:
    """Upscale a clip whole, and return it and what the transformer predicted for it."""
    lq = to_network(frames_to_tensor(clip.lq)).transpose(0, 1)[None]
    predicted: list[Tensor] = []
    hook = model.dit.register_forward_hook(lambda _, inputs, output: predicted.append(output.float()))
    frames = from_network(model(lq.to(model.prompt))[0].transpose(0, 1)).cpu()
    hook.remove()
    return frames, predicted[0]


def rows_of_model(name: str, frames: int, device: str) -> list[Row]:
    """Return the rows of every kind of numbers: the clips', then their mean."""
    models = {kind: load_network(name, kind, device) for kind in NUMBER_FORMATS}
    rows = []
    for clip_name in builtin.builtin_clip_names("test"):
        clip = builtin.render_clip(clip_name, frames=frames)
        gt = frames_to_tensor(clip.hr)
        upscaled = {kind: upscale_clip(model, clip) for kind, model in models.items()}
        exact, exactly_predicted = upscaled[NUMBER_FORMATS[0]]
        for kind, (frames_of, predicted) in upscaled.items():
            quality = psnr_y(frames_of, gt)
            rows.append(
                Row(
                    model=name,
                    numbers=kind,
                    clip=clip_name,
                    truth=quality,
                    difference=quality - psnr_y(exact, gt),
                    output=psnr_y(frames_of, exact),
                    error=float((predicted - exactly_predicted).std() / exactly_predicted.std()),
                )
            )
    means = pd.DataFrame(rows).groupby(["model", "numbers"], as_index=False).mean(numeric_only=True)
    rows += [Row(**mean, clip="mean") for mean in means.to_dict("records")]
    return sorted(rows, key=lambda row: NUMBER_FORMATS.index(row.numbers))


def profile_fp8(model: list[str] | None, frames: int, device: str | None, csv: Path | None) -> None:
    target_device = choose_device(device)
    rows = [row for name in model or ["tiny", "tiny-routed"] for row in rows_of_model(name, frames, target_device)]
    print(pd.DataFrame(rows).to_string(index=False, float_format="%.4f"))
    print(
        "truth: PSNR-Y against the ground truth; difference: change from float32; output: PSNR-Y against the float32 "
        "output"
    )
    print("error: that of the transformer's prediction. Speed is not measured here.")
    if csv is not None:
        record = {
            "oasis": __version__,
            "torch": torch.__version__,
            "device": target_device,
            "frames": frames,
            "cores": os.cpu_count(),
        }
        tables.write_rows(csv, Row, rows, record)
        print(csv)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_fp8, [column.name for column in fields(Row)], device=DEVICE_OPTION))
