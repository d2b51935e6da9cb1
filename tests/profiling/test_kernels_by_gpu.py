"""Each GPU gets its own kernels, limits and verdict, whichever one the model was recorded on."""

from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from test_flop_counter import Call
from test_simulated_gpu import meta, on_gpu
from torch import nn
from torch.nn.attention import SDPBackend, sdpa_kernel

import oasis
from oasis.profiling.gpu.devices import CARDS, load_gpu
from oasis.profiling.gpu.module_costs import forecast_trace
from oasis.profiling.scripts.cost_table import redundancy_of_trace, table_of_trace
from oasis.profiling.trace.file import load_trace, save_trace

pytestmark = pytest.mark.usefixtures("default_tf32")
GIB = 2**30


def convolve_and_attend(self, x):
    tokens = self.conv(x).flatten(2).mT.contiguous()[:, None]
    mask = tokens.new_ones(1, tokens.shape[2], dtype=torch.bool)
    tokens = F.scaled_dot_product_attention(tokens, tokens, tokens)
    return F.scaled_dot_product_attention(tokens, tokens, tokens, mask)


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16, torch.float32])
def test_the_row_of_a_card_is_the_same_alone_second_and_from_a_saved_trace(dtype, tmp_path):
    network = Call(convolve_and_attend, conv=nn.Conv3d(64, 64, 3, padding=1)).to(dtype)
    traces = {name: oasis.forecast(network, meta(1, 64, 4, 128, 128, dtype=dtype), gpu=name).trace for name in CARDS}
    cards = {name: load_gpu(name) for name in CARDS}
    alone = [table_of_trace(traces[name], [card]).cards[0] for name, card in cards.items()]
    for first, trace in traces.items():
        save_trace(trace, tmp_path / "first.trace")
        saved = load_trace(tmp_path / "first.trace")
        assert table_of_trace(trace, [cards[first], *cards.values()]).cards[1:] == alone
        assert [table_of_trace(saved, [card]).cards[0] for card in cards.values()] == alone
    peaks = [forecast_trace(traces["a100"], [cards[name]])[0].peak_bytes for name in ("a100", "v100")]
    assert peaks[0] < GIB and (peaks[1] > 32 * GIB) == (dtype == torch.bfloat16)


def test_a_convolution_in_bfloat16_has_no_cudnn_before_ampere():
    layer, x = nn.Conv3d(64, 64, 3, padding=1).bfloat16(), meta(1, 64, 4, 256, 256, dtype=torch.bfloat16)
    new, old = forecast_trace(oasis.forecast(layer, x).trace, [load_gpu("a100"), load_gpu("v100")])
    assert new.peak_bytes < 5 * x.nbytes and old.peak_bytes > 27 * x.nbytes  # the columns of a 3x3x3 kernel


@pytest.mark.parametrize(("options", "answer"), [({}, True), ({"including_emulation": False}, False)])
def test_bfloat16_is_supported_by_emulation_and_only_the_other_answer_depends_on_the_card(options, answer):
    returned, estimate = on_gpu(lambda x: (x + 1, torch.cuda.is_bf16_supported(**options))[1], meta(4), gpu="v100")
    (other,) = forecast_trace(estimate.trace, [load_gpu("a100")])
    assert returned == answer and ("V100" in str(other)) != answer


@pytest.mark.parametrize(
    ("frames", "mode", "fits"), [(9, "reflect", False), (7, "reflect", True), (9, "constant", True)]
)
def test_a_kernel_with_32_bit_indices_refuses_a_larger_tensor(frames, mode, fits):
    estimate = on_gpu(lambda x: F.pad(x, [1] * 4, mode), meta(frames, 256, 1024, 1024, dtype=torch.float16))[1]
    assert estimate.fits == fits
    for text in (str(estimate), str(redundancy_of_trace(estimate.trace, [estimate.gpu]))):
        assert ("2^31" in text) != fits


def test_a_backend_that_a_card_lacks_fails_only_there():
    def attend(x):
        with sdpa_kernel(SDPBackend.FLASH_ATTENTION):
            return F.scaled_dot_product_attention(x, x, x)

    trace = on_gpu(attend, meta(1, 2, 64, 64, dtype=torch.float16))[1].trace
    assert [x.verdict for x in forecast_trace(trace, [load_gpu("a100"), load_gpu("v100")])] == ["fits", "fails"]


@pytest.mark.parametrize(("capacity", "is_near"), [(10, True), (20, False), (8, False)])
def test_both_commands_name_the_allocators_setting_near_the_limit(capacity, is_near):
    trace = on_gpu(torch.relu, meta(2**30))[1].trace
    card = replace(load_gpu("a100"), memory_gib=capacity)
    (estimate,) = forecast_trace(trace, [card])
    assert (estimate.peak_bytes, estimate.fits) == (8 * GIB, capacity > 9)
    assert (estimate.verdict == "probably fits") == is_near
    for text in (str(estimate), str(redundancy_of_trace(trace, [card]))):
        assert ("expandable_segments" in text) == is_near


def test_both_commands_give_the_same_warnings():
    trace = on_gpu(lambda x: torch.compile(torch.sort)(x @ x), meta(4096, 4096, dtype=torch.bfloat16))[1].trace
    cards = [load_gpu("a100"), load_gpu("v100")]
    notes = table_of_trace(trace, cards).gpu_notes
    assert_mentions(" ".join(notes), "sort compiled bfloat16")
    assert set(notes) <= set(redundancy_of_trace(trace, cards).warnings)
