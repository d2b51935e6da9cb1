"""A model with planted heads, and what a reader does with the explorer's page."""

import base64
import io
import re
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from PIL import Image
from torch import Tensor, nn

from oasis import heads

GRID = (3, 9, 14)
TEXT = 2
OBJECT = [(0, 2, 1), (1, 4, 6), (2, 7, 12)]
"""The positions of a red token that moves through the clip."""
PATTERNS = "frame,window-4x4-shift,sliding-r1x1x2"


def planted_clip() -> Tensor:
    clip = torch.rand(GRID[0], 3, *GRID[1:], generator=torch.Generator().manual_seed(0))
    clip[:, 0] = 0
    for t, y, x in OBJECT:
        clip[t, :, y, x] = torch.tensor([1.0, 0, 0])
    return clip


class PlantedLayer(nn.Module):
    """In head 0, red attends to red. The other heads are random. Text tokens come last."""

    def __init__(self, seed: int, count: int) -> None:
        super().__init__()
        shape = (2, 1, count, np.prod(GRID) + TEXT, 4)
        self.noise = nn.Parameter(torch.randn(shape, generator=torch.Generator().manual_seed(seed)))

    def project(self, clip: Tensor, timestep: Tensor) -> Tensor:
        red = F.pad(clip[:, 0].flatten(), (0, TEXT))[:, None]
        is_planted = (torch.arange(self.noise.shape[2]) == 0)[:, None, None]
        return torch.where(is_planted, 3 * red, self.noise * (1 + timestep / 1000))

    def forward(self, clip: Tensor, timestep: Tensor) -> Tensor:
        query, key = self.project(clip, timestep)
        return F.scaled_dot_product_attention(query, key, key)


class PlantedModel(nn.Module):
    def __init__(self, counts: tuple[int, ...] = (3, 3)) -> None:
        super().__init__()
        self.layers = nn.ModuleList(PlantedLayer(*pair) for pair in enumerate(counts))

    def forward(self, clip: Tensor, timestep: Tensor) -> list[Tensor]:
        return [layer(clip, timestep) for layer in self.layers]

    @torch.no_grad()
    def softmax(self, layer: int, head: int, token: tuple[int, ...], timestep: float = 0) -> Tensor:
        query, key = self.layers[layer].project(planted_clip(), torch.tensor(timestep))[:, 0, head]
        return (key @ query[np.ravel_multi_index(token, GRID)] / 2).softmax(-1)[:-TEXT].view(GRID)


def explore(model: nn.Module, timesteps=(0,), **options) -> heads.HeadExplorer:
    explorer = heads.HeadExplorer(model, PATTERNS, **{"frames": planted_clip()} | options)
    with heads.watch(model, explorer, tokens={"video": GRID, "text": TEXT}), torch.no_grad():
        for timestep in timesteps:
            model(planted_clip(), torch.tensor([float(timestep)]))
    return explorer


class Reader:
    """A tab or frame with the explorer. Every method first waits until the view is drawn."""

    def __init__(self, tab) -> None:
        self.tab = tab

    def find(self, selector: str):
        self.tab.wait_for_selector("#explorer[aria-busy=false]")
        return self.tab.locator(selector)

    def text(self, selector: str) -> str:
        return self.find(selector).inner_text()

    def percentages(self, selector: str) -> list[float]:
        return [float(number) / 100 for number in re.findall(r"([\d.]+)%", self.text(selector))]

    def query(self) -> tuple[int, ...]:
        return tuple(map(int, re.findall(r"\d+", self.text("#query-summary"))[:3]))

    def head(self) -> tuple[int, ...]:
        return tuple(map(int, re.findall(r"(?:Layer|, head) (\d+)", self.text("#head-title"))))

    def choose_head(self, layer: int, head: int) -> None:
        self.find(f"#heads [title^='layer {layer}, head {head}:']").click()

    def point(self, token: tuple[int, ...], action: str = "click") -> None:
        t, y, x = token
        canvas = self.find("#frames canvas").nth(t)
        box = canvas.bounding_box()
        position = {"x": (x + 0.5) / GRID[2] * box["width"], "y": (y + 0.5) / GRID[1] * box["height"]}
        getattr(canvas, action)(position=position)

    def pixels(self) -> np.ndarray:
        urls = self.find("#frames canvas").evaluate_all("all => all.map(canvas => canvas.toDataURL())")
        images = [Image.open(io.BytesIO(base64.b64decode(url.partition(",")[2]))) for url in urls]
        return np.stack([image.convert("RGB") for image in images]).astype(int)

    def weights(self) -> np.ndarray:
        """Return the decoded row of the current view."""
        return np.array(self.find("body").evaluate("async () => [...(await loadScene(current)).row.weights]"))

    def download(self, button: str) -> Path:
        with self.tab.expect_download() as started:
            self.find(button).click()
        return Path(started.value.path())


def token_colours(frames: np.ndarray) -> np.ndarray:
    """Return the median colour of every token, to which thin marks make no difference."""
    rows = np.array_split(frames, np.arange(1, GRID[1]) * frames.shape[1] // GRID[1], axis=1)
    borders = np.arange(1, GRID[2]) * frames.shape[2] // GRID[2]
    medians = [[np.median(cell, axis=(1, 2)) for cell in np.array_split(row, borders, axis=2)] for row in rows]
    return np.array(medians).transpose(2, 0, 1, 3)


def assert_rounded(stored: np.ndarray, exact: Tensor) -> None:
    np.testing.assert_allclose(stored.ravel(), exact.flatten(), rtol=0.091, atol=2e-5 * float(exact.max()))
