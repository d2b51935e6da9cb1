"""Measure the worst tiles that key frames leave in real footage, or fit the exponents that predict them.

    python benchmarks/experiments/key_frame_artefacts.py --lq VideoLQ --out reports/redundancy/artefacts.csv
    python benchmarks/experiments/key_frame_artefacts.py --lq TUNING_CLIPS --frames 9 --fit

A tile's excess is its squared luma error against the network's output, divided by that of the network's output for the
mirrored frame. Both errors count as at least three levels. Clips are upscaled as `oasis upscale --key-frames` does.
Each clip's worst tile is drawn into --work at three consecutive frames, with the network's output above the transfer.

--fit transfers the frames between the first and the ninth of each clip, without computing any region. A logistic
regression then predicts from `Amplification.energies` which tiles exceed 7.5 dB. Never fit on a test set.
"""

import argparse
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
import torch.nn.functional as F
from jaxtyping import Float, UInt8
from PIL import Image
from sklearn.linear_model import LogisticRegression
from torch import Tensor

import oasis
from oasis.core import files
from oasis.data.video.regions import CELL
from oasis.data.video.tensors import from_network, to_network
from oasis.networks.keyframes.amplification import EXPONENTS, Amplification
from oasis.networks.keyframes.cells import cell_means
from oasis.networks.keyframes.flow import blur
from oasis.networks.keyframes.matching import Matcher
from oasis.networks.keyframes.selection import MAX_INTERVAL, Transferred
from oasis.networks.keyframes.settings import SELF_FITTING
from oasis.networks.keyframes.stream import KeyFrameStream
from oasis.networks.upscaler import Network
from oasis.redundancy.inputs.samples import Cropping, read_samples
from oasis.redundancy.options import MAX_SIDE
from oasis.redundancy.reducing import fresh_process

TILE, MIN_ERROR = 32, 3.0
MAX_EXCESS, FITTED_EXCESS = 10.0, 7.5
INTERVALS = ((0, 8), (0, 4), (4, 8), (4, 6), (6, 8))
MAX_CLIPS, SHOWN = 50, 160
Frames = UInt8[Tensor, "t 3 h w"]


def upscale(model: Network, lq: Frames) -> Frames:
    """Return the network's output for every frame."""
    return fresh_process.upscale(model, lq, "cpu").frames


def excess(frames: Frames, original: Frames, mirrored: Frames) -> Float[Tensor, "t rows columns"]:
    """Return the excess of each whole tile, in dB."""
    luma = torch.tensor([65.481, 128.553, 24.966]) / 255

    def errors(other: Frames) -> Tensor:
        difference = (other.float() - original).movedim(1, -1) @ luma
        return F.avg_pool2d(difference.square(), TILE).clamp(min=MIN_ERROR**2)

    return 10 * (errors(frames) / errors(mirrored)).log10()


def measure(model: Network, lq: Frames, image: Path) -> dict[str, Any]:
    """Return the row of a clip, and draw its worst tile."""
    frames, computed = fresh_process.upscale(model, lq, "cpu", key_frames=SELF_FITTING)
    row = {"frames": len(lq), "size": "x".join(map(str, lq.shape[2:])), "computed": float(computed.mean())}
    original = frames.clone()
    tiles = torch.zeros(len(lq), *(side // TILE for side in frames.shape[2:]))
    for number in (computed != 1).nonzero().flatten().tolist():
        original[number] = upscale(model, lq[number, None])[0]
        mirrored = upscale(model, lq[number, None].flip(3)).flip(3)
        tiles[number] = excess(frames[number, None], original[number, None], mirrored)[0]
    frame, *tile = map(int, np.unravel_index(int(tiles.argmax()), tiles.shape))
    first = max(0, min(frame - 1, len(lq) - 3))
    corner = (max(0, TILE * index - (SHOWN - TILE) // 2) for index in tile)
    rows, columns = (slice(start, start + SHOWN) for start in corner)
    strips = [torch.cat(list(clip[first : first + 3, :, rows, columns]), 2) for clip in (original, frames)]
    Image.fromarray(torch.cat(strips, 1).permute(1, 2, 0).contiguous().numpy()).save(image)
    failing = int((tiles > MAX_EXCESS).sum())
    return row | {"tiles": tiles.numel(), "failing": failing, "worst": float(tiles.max()), "worst_frame": frame}


def examples(model: Network, lq: Frames) -> Iterator[Float[Tensor, "tiles energies+1"]]:
    """Yield the logarithms of the energies of each tile, followed by its excess, for each transferred frame."""
    original, mirrored = upscale(model, lq), upscale(model, lq.flip(3)).flip(3)
    frames, outputs = to_network(lq), to_network(original)
    stream = KeyFrameStream(frames, lambda number, _: outputs[number], model.scale, SELF_FITTING)
    ends = [stream.key_frame(number) for number in (0, MAX_INTERVAL)]
    matcher, noise = Matcher(frames), ends[0].noise
    detail = (matcher.grey - blur(matcher.grey)).square()
    amplification = Amplification(detail, ends)
    for keys in INTERVALS:
        for number in range(keys[0] + 1, keys[1]):
            (match,) = matcher.match([(number, *keys)], noise)
            smooth = blur(match.error)
            energies = amplification.energies(number, keys, match, cell_means((smooth - blur(smooth)).square()))
            frame = stream.transferred(Transferred(number, keys, match, [])).frame.permute(2, 0, 1)
            tiles = excess(from_network(frame[None]), original[number, None], mirrored[number, None])
            logarithms = torch.cat(energies, 1)[0, :, : tiles.shape[1], : tiles.shape[2]].log()
            yield torch.cat([logarithms, tiles]).flatten(1).T


def fit(table: Float[np.ndarray, "tiles energies+1"]) -> None:
    """Print the exponents, scaled so that the two mismatches have the power 1 together, and what some limits catch."""
    logarithms, tiles = table[:, :-1], table[:, -1]
    weights = LogisticRegression(solver="newton-cholesky").fit(logarithms, tiles > FITTED_EXCESS).coef_[0]
    exponents = (weights / weights[:2].sum()).round(2)
    print(pd.Series(exponents, list(EXPONENTS)).to_string())
    products = np.exp(logarithms @ exponents)
    failing = products[tiles > MAX_EXCESS]
    for limit in np.quantile(products, [0.75, 0.8, 0.85, 0.9, 0.95]):
        caught = f"{(failing > limit).sum()} of {len(failing)} tiles over {MAX_EXCESS:g} dB"
        print(f"a limit of {limit:.3g} selects {(products > limit).mean():.0%} of all tiles, and {caught}")


@torch.no_grad()
def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--lq", type=Path, required=True, help="a folder of real footage")
    parser.add_argument("--model", default="realesr-general-x4v3", help="a single-image network")
    parser.add_argument("--frames", type=int, default=17, help="of each clip")
    parser.add_argument("--fit", action="store_true", help="fit the exponents instead; this needs a 4x network")
    parser.add_argument("--work", type=Path, default=Path("runs/key-frame-artefacts"), help="folder for the images")
    parser.add_argument("--out", type=Path, help="the table to write (default: artefacts.csv in --work)")
    args = parser.parse_args()
    model = oasis.load_model(args.model, device="cpu").model
    cropping = Cropping(
        frames=args.frames, crop=(MAX_SIDE, MAX_SIDE), scale=model.scale, max_clips=MAX_CLIPS, degradation="bicubic"
    )
    clips = read_samples(args.lq, None, cropping)
    if args.fit:
        if model.scale * CELL != TILE or any(len(clip.lq) <= MAX_INTERVAL for clip in clips):
            parser.error(f"--fit needs a 4x network, and at least {MAX_INTERVAL + 1} frames of each clip")
        tables = (examples(model, clip.lq[: MAX_INTERVAL + 1]) for clip in clips)
        fit(torch.cat(list(itertools.chain.from_iterable(tables))).double().numpy())
        return
    args.work.mkdir(parents=True, exist_ok=True)
    rows = []
    for clip in clips:
        rows.append({"clip": clip.name} | measure(model, clip.lq, args.work / f"{clip.name}.png"))
        print(rows[-1], flush=True)
        files.write_csv(args.out or args.work / "artefacts.csv", pd.DataFrame(rows), 3)


if __name__ == "__main__":
    main()
