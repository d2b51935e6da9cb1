"""The Python API of `oasis.heads` and `oasis.profiling` names a wrong argument before it runs anything."""

import pytest
import torch
from test_concurrent_calls import WIDE, Network

import oasis
from oasis import heads
from oasis.errors import UserError
from oasis.heads.models import load
from oasis.heads.routed.routed import route, unroute
from oasis.profiling.flops import count_flops
from oasis.routing import FRAME, RoutingTable

MODEL, VIDEO = Network(), {"video": (2, 4, 8)}
TABLE = RoutingTable(model="", weights_sha256="0" * 64, patterns={"F": FRAME}, layers=("FF",))


def test_layers_may_be_modules_and_patterns_may_be_names():
    with heads.watch(MODEL, heads.change({(0, 0): FRAME, (0, 1): FRAME}), layers=["blocks.1"]):
        expected = MODEL(WIDE)
    with heads.watch(MODEL, heads.change({(0, 0): "frame", (0, -1): "frame"}), layers=MODEL.blocks[1:]):
        assert torch.equal(MODEL(WIDE), expected)
    route(MODEL, TABLE, layers=[MODEL.blocks[1]], check_weights=False)
    output = MODEL(WIDE)
    unroute(MODEL)
    assert torch.equal(output, expected) and not torch.equal(MODEL(WIDE), expected)
    assert heads.HeadTable(MODEL, [FRAME]).patterns == heads.HeadTable(MODEL, FRAME).patterns == (FRAME,)


@pytest.mark.parametrize(
    "options",
    [
        *({"layers": x} for x in ("blocks.0", [0], 2, [], [Network()], MODEL.blocks[0], ["blocks.0", MODEL.blocks[0]])),
        *({"tokens": x} for x in ((2, 4, 8), "2x4x8", {"video": "2x4"}, {"video": (2, 4.0, 8)}, {"video": None})),
        *({"order": x, "tokens": VIDEO} for x in (4, "2x2x2", (1, 2.5, 2), (0, 1))),
    ],
    ids=lambda options: repr(options)[:40],
)
def test_wrong_layouts(options):
    with pytest.raises(UserError, match=next(iter(options))), heads.watch(MODEL, print, **options):
        pytest.fail("the block was entered")
    with pytest.raises(UserError, match=next(iter(options))):
        route(MODEL, TABLE, check_weights=False, **options)


@pytest.mark.parametrize(
    ("call", "word"),
    [
        (lambda: heads.change({1: FRAME}), "layer"),
        (lambda: heads.change({(-1, 0): FRAME}), "-1"),
        (lambda: heads.change({(0, 0): None}), "pattern"),
        (lambda: heads.change({(0, 0): "frames"}), "frames"),
        (lambda: heads.change([(0, 0)]), "pattern"),
        (lambda: heads.change({(0, 0): FRAME}, backend="flash"), "flash"),
        (lambda: heads.HeadTable("tiny"), "module"),
        (lambda: heads.HeadTable(MODEL, None), "pattern"),
        (lambda: heads.HeadTable(MODEL, queries=0), "queries"),
        (lambda: heads.HeadTable(MODEL, queries=0.5), "queries"),
        (lambda: load(MODEL), "watch"),
        (lambda: load("tiny", backend="flash"), "flash"),
        (lambda: unroute("tiny"), "module"),
        (lambda: count_flops("tiny", WIDE), "module"),
        (lambda: oasis.profile_model("tiny", 64), "size"),
        (lambda: oasis.profile_model("tiny", rounds=3), "time"),
        (lambda: oasis.profile_model("tiny", time=True, rounds=2.5), "rounds"),
    ],
)
def test_wrong_arguments(call, word):
    with pytest.raises(UserError, match=word):
        call()
