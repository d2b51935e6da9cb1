"""Heads of any width and type, under any mask and pattern, are measured and routed as by hand; on CUDA, fused."""

import contextlib
import itertools
from collections.abc import Callable

import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.nn.attention import SDPBackend, sdpa_kernel

from oasis import heads
from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid

GRID, TEXT, HEADS = Grid(3, 3, 5), 4, 2
COUNT = GRID.tokens + TEXT
PATTERNS = ("frame", "window-2x2", "window-2x2x3-shift", "neighbour-1", "sliding-r1x1")
FUSED = [SDPBackend.FLASH_ATTENTION, SDPBackend.EFFICIENT_ATTENTION, SDPBackend.CUDNN_ATTENTION]
TOLERANCES = {torch.float32: 1e-4, torch.float16: 5e-3, torch.bfloat16: 4e-2}
NEEDS_CUDA = pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")


def random_tensor(*shape: int) -> Tensor:
    return torch.randn(shape, generator=torch.Generator().manual_seed(0))


def padding() -> Tensor:
    return (torch.arange(COUNT) < torch.tensor([[COUNT - 1], [COUNT - 3]]))[:, None, None]


def earlier_frames() -> Tensor:
    frame = torch.arange(COUNT) // GRID.frame
    return frame[:, None] >= frame


MASKS: dict[str, Callable[[], Tensor | None]] = {
    "none": lambda: None,
    "padding": padding,
    "padding, added": lambda: torch.zeros(2, 1, 1, COUNT).masked_fill(~padding(), -torch.inf),
    "earlier frames": earlier_frames,
    "bias by head": lambda: random_tensor(1, HEADS, COUNT, COUNT),
    "causal": lambda: None,
    "written out": lambda: random_tensor(2, HEADS, COUNT, COUNT),
}


class Attention(nn.Module):
    """One attention over a video and the text behind it."""

    def forward(self, qkv: list[Tensor], mask: Tensor | None = None, kind: str = "none") -> Tensor:
        q, k, v = qkv
        if kind == "written out":
            return (q @ k.mT / q.shape[-1] ** 0.5 + mask).softmax(-1) @ v
        with sdpa_kernel(SDPBackend.MATH):  # the model's own may be any
            return F.scaled_dot_product_attention(q, k, v, mask, is_causal=kind == "causal")


def scores_by_hand(q: Tensor, k: Tensor, mask: Tensor | None, kind: str) -> Tensor:
    scores = q.double() @ k.double().mT / q.shape[-1] ** 0.5
    mask = torch.ones(COUNT, COUNT, dtype=torch.bool).tril() if kind == "causal" else mask
    if mask is None:
        return scores
    return scores.masked_fill(~mask, -torch.inf) if mask.dtype == torch.bool else scores + mask.double()


def narrow_fused(name: str, outputs: dict[str, Tensor]) -> Callable[[heads.AttentionCall], None]:
    def observe(call: heads.AttentionCall) -> None:
        with sdpa_kernel(FUSED) if call.query.is_cuda else contextlib.nullcontext():
            outputs[name] = call.attend(parse_pattern(name)).cpu()

    return observe


def on_cuda(kind: str) -> object:
    is_sampled = kind in ("padding", "causal", "bias by head")
    marks = [pytest.mark.gpu, NEEDS_CUDA, *([] if is_sampled else [pytest.mark.exhaustive])]
    return pytest.param("cuda", kind, marks=marks)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(("device", "kind"), [*(("cpu", kind) for kind in MASKS), *map(on_cuda, MASKS)])
def test_every_mask_width_type_and_pattern_agrees_with_attention_by_hand(device: str, kind: str) -> None:
    model, tokens = Attention(), {"video": (3, 3, 5), "text": TEXT}
    for number, (width, dtype) in enumerate(itertools.product((6, 128, 256, 300), TOLERANCES)):
        name = PATTERNS[(number + list(MASKS).index(kind)) % len(PATTERNS)]
        q, k, v = random_tensor(3, 2, HEADS, COUNT, width).to(dtype)
        mask = MASKS[kind]()
        mask = mask.to(dtype) if mask is not None and mask.is_floating_point() else mask
        inputs = [x.to(device) for x in (q, k, v)], None if mask is None else mask.to(device)
        table, outputs = heads.HeadTable(model, name, queries=None), dict[str, Tensor]()
        for observer in (table, narrow_fused(name, outputs)):
            with heads.watch(model, observer, tokens=tokens):
                model(*inputs, kind)

        scores = scores_by_hand(q, k, mask, kind)
        inside = F.pad(pattern_mask(parse_pattern(name), GRID), (0, TEXT, 0, TEXT), value=True)
        attention = scores.softmax(-1)[:, :, : GRID.tokens]
        mass = (attention * inside[: GRID.tokens]).sum(-1).mean(dim=(0, 2))
        self_mass = (attention.diagonal(dim1=2, dim2=3) / attention[..., : GRID.tokens].sum(-1)).mean(dim=(0, 2))
        case, tolerance = (width, dtype, name), TOLERANCES[dtype]
        assert [row["mass_mean"] for row in table.rows] == pytest.approx(mass.tolist(), abs=tolerance / 10), case
        assert [row["self_mass"] for row in table.rows] == pytest.approx(self_mass.tolist(), abs=tolerance / 10), case
        narrowed = scores.masked_fill(~inside, -torch.inf).softmax(-1) @ v.double()
        assert (outputs[name] - narrowed).abs().max() < tolerance, case


@pytest.mark.gpu
@NEEDS_CUDA
@pytest.mark.parametrize(("dtype", "masked"), [(torch.float32, True), (torch.bfloat16, False)])
def test_more_windows_than_a_launch_can_have(dtype: torch.dtype, masked: bool, capfd) -> None:
    model, device = Attention(), "cuda"
    q, k, v = random_tensor(3, 260, 1, 256, 8).to(dtype)
    mask = random_tensor(260, 1, 1, 256).to(dtype) if masked else None
    table, outputs = heads.HeadTable(model, "window-1x1", queries=1), dict[str, Tensor]()
    for observer in (table, narrow_fused("window-1x1", outputs)):
        with heads.watch(model, observer, tokens={"video": (1, 16, 16)}):
            model([x.to(device) for x in (q, k, v)], None if mask is None else mask.to(device))
    self_mass = scores_by_hand(q, k, mask, "none").softmax(-1).diagonal(dim1=2, dim2=3).mean().item()
    assert table.rows[0]["mass_mean"] == pytest.approx(self_mass, abs=1e-4)
    torch.testing.assert_close(outputs["window-1x1"], v)
    assert "bad launch" not in capfd.readouterr().err  # what a stand-in device says where a real one fails


def test_masks_leave_heads_as_wide_as_they_are() -> None:
    model, calls = Attention(), list[heads.AttentionCall]()
    with heads.watch(model, calls.append, tokens={"video": (3, 3, 5), "text": TEXT}):
        for kind in ("padding", "earlier frames", "causal"):
            model([*random_tensor(3, 2, HEADS, COUNT, 8)], MASKS[kind](), kind)
    assert [call.for_kernels()[0].shape[-1] for call in calls] == [8, 8, 8]
