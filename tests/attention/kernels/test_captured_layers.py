"""After its first call, no routed layer waits for the GPU: each can be captured in a CUDA graph, which forbids that."""

from collections.abc import Callable
from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from oasis import adapters
from oasis.attention.capture.watching import watch
from oasis.attention.kernels import attend
from oasis.attention.kernels.ordered import attend_in_window_order
from oasis.attention.patterns import Pattern, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.heads.routed.kernel import routed_attention
from oasis.model import cuda_graphs
from oasis.routing import RoutingTable

pytestmark = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")]
GRID = Grid(2, 4, 5)
HEADS = "AAGABG"
"""Not evenly spaced, so that no slice can index them."""
SUMMARY, SLIDING, WINDOW = "window-4x3+summary3", "sliding-r1x1x1", "window-2x3"


def by_letter(first: str, second: str = "frame", text: int = 0) -> dict[str, Pattern]:
    names = {"G": "global", "A": first, "B": second}
    return {letter: replace(parse_pattern(name), text=text) for letter, name in names.items()}


@torch.no_grad()
def check_replay(layer: Callable[..., Tensor], tokens: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cuda_graphs, "WARM_UP", 1)
    shape, generator = (2, 3, 1, len(HEADS), tokens, 16), torch.Generator().manual_seed(0)
    first, second = torch.randn(shape, generator=generator).to("cuda", torch.float16)
    graph = cuda_graphs.Graph(layer, tuple(first), None)
    torch.testing.assert_close(graph(*second), layer(*second), rtol=0, atol=4e-3)


@pytest.mark.parametrize(
    ("backend", "name"),
    [
        ("folded", SUMMARY),
        ("folded", SLIDING),
        ("masked", SUMMARY),
        ("varlen", WINDOW),
        ("triton", WINDOW),
        pytest.param("triton", "frame+summary2", marks=pytest.mark.exhaustive),
    ],
)
def test_every_backend(backend: str, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    patterns = [by_letter(name)[letter] for letter in HEADS]
    check_replay(lambda q, k, v: attend(q, k, v, patterns, GRID, backend=backend), GRID.tokens, monkeypatch)


def test_tokens_in_window_order(monkeypatch: pytest.MonkeyPatch) -> None:
    patterns, window = [by_letter(WINDOW)[letter] for letter in HEADS], parse_pattern(WINDOW)
    check_replay(lambda q, k, v: attend_in_window_order(q, k, v, patterns, GRID, window), GRID.tokens, monkeypatch)


class Attention(nn.Module):
    def __init__(self, kind: str) -> None:
        super().__init__()
        self.kind = kind
        visible = torch.arange(GRID.tokens + 3, device="cuda") < GRID.tokens + 2
        self.mask = {"padded": visible[None, None, None], "square mask": visible.repeat(1, 1, len(visible), 1)}.get(
            kind
        )

    def forward(self, x: Tensor) -> Tensor:
        q, k, v = (part.transpose(1, 2) for part in x.chunk(3, dim=3))
        if self.kind == "written out":
            return (q @ k.mT / 4).softmax(-1) @ v
        return F.scaled_dot_product_attention(q, k, v, self.mask, is_causal=self.kind == "causal")


@pytest.mark.parametrize("text_first", [pytest.param(True, marks=pytest.mark.exhaustive), False])
@pytest.mark.parametrize(
    ("kind", "name", "backend"),
    [
        ("plain", SUMMARY, "folded"),
        ("padded", SUMMARY, "folded"),
        ("square mask", SUMMARY, "folded"),
        ("causal", SLIDING, "folded"),
        ("written out", WINDOW, "folded"),
        pytest.param("padded", WINDOW, "triton", marks=pytest.mark.exhaustive),
    ],
)
@pytest.mark.filterwarnings("ignore:.*saves no time")
def test_a_model_routed_by_the_hook(
    kind: str, name: str, backend: str, text_first: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    model, parts = Attention(kind), [("text", 3), ("video", (GRID.t, GRID.h, GRID.w))]
    table = RoutingTable(model="any", weights_sha256="", patterns=by_letter(name, text=3), layers=(HEADS,))
    adapters.route(
        model, table, backend=backend, tokens=dict(parts if text_first else parts[::-1]), check_weights=False
    )
    check_replay(lambda *qkv: model(torch.cat(qkv, dim=3).transpose(1, 2)), GRID.tokens + 3, monkeypatch)


class VisionTransformer(Attention):
    def __init__(self) -> None:
        super().__init__("plain")
        self.embedding = nn.Conv2d(16, len(HEADS) * 48, 1, device="cuda", dtype=torch.float16)

    def forward(self, image: Tensor) -> Tensor:
        return super().forward(self.embedding(image).flatten(2).mT.contiguous().unflatten(2, (len(HEADS), -1)))


@pytest.mark.parametrize("is_reordered", [False, True])
def test_a_model_whose_tokens_are_traced(is_reordered: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    model = VisionTransformer()
    if is_reordered:
        model.register_buffer("rows", torch.arange(5, device="cuda").roll(2))
        model.embedding.register_forward_hook(lambda *call: call[2][:, :, model.rows])
    table = RoutingTable(model="any", weights_sha256="", patterns=by_letter(SUMMARY, WINDOW), layers=(HEADS,))
    adapters.route(model, table, check_weights=False)
    check_replay(lambda q, k, v: model(q[:, 0].mT.unflatten(2, (5, 8))), 40, monkeypatch)


@pytest.mark.parametrize("mode", [torch.no_grad, torch.inference_mode])
def test_indices_that_are_overwritten_on_the_gpu_are_traced_again(mode) -> None:
    model, calls = VisionTransformer(), []
    model.embedding.register_forward_hook(lambda *call: call[2][:, :, model.rows])
    with mode(), watch(model, calls.append):
        model.register_buffer("rows", torch.arange(5, device="cuda"))
        for _ in range(2):
            model.rows.copy_(model.rows.roll(1))
            model(torch.ones(1, 16, 5, 8, device="cuda", dtype=torch.float16))
    assert [int(call.tokens.positions[0, 1]) for call in calls] == [4, 3]


@pytest.mark.parametrize("layout", [(3, 2, 4, 5, 0), (1, 2, 4, 5, 2), None], ids=["text first", "around", "KV cache"])
def test_the_function_of_processors(layout: tuple[int, ...] | None, monkeypatch: pytest.MonkeyPatch) -> None:
    patterns = by_letter(SUMMARY, text=3) if layout else by_letter(SLIDING)
    names, mask = tuple(patterns[letter].name for letter in HEADS), Attention("padded").mask

    def layer(q: Tensor, k: Tensor, v: Tensor) -> Tensor:
        options = {"module": "layer", "patterns": names, "layout": layout, "profiled": (), "backend": "folded"}
        return routed_attention(q if layout else q[:, :, -1:], k, v, mask, **options)

    check_replay(layer, GRID.tokens + 3, monkeypatch)
