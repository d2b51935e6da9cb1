"""Tell the user what ``--dtype bfloat16`` would gain on a CPU that computes it natively."""

import math
from functools import partial

import torch

from oasis.core.runs.timing.rounds import MIN_ROUNDS, measure
from oasis.networks.loading.trial import trial_clip
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.state import copy_module
from oasis.networks.upscaler import Network
from oasis.score.metrics.psnr import psnr_from_mse

TRIAL_SIZE = (3, 96, 96)
"""Frames, rows and columns on which both precisions are timed."""
MAX_COPIED_PARAMETERS = 200_000_000
"""Parameters up to which a model is copied in order to time it in bfloat16."""
MIN_SPEEDUP = 1.1
ESTIMATED_GAIN = (
    "this CPU computes bfloat16 natively: --dtype bfloat16 may be about twice as fast (estimated from BasicVSR and "
    "Real-ESRGAN on such a CPU, where it cost at most 0.02 dB)"
)


def has_native_bfloat16() -> bool:
    """Return whether the CPU has bfloat16 instructions. Without them bfloat16 is emulated and saves nothing."""
    capabilities = torch.cpu.get_capabilities() if hasattr(torch.cpu, "get_capabilities") else {}
    if capabilities:
        return any(capabilities.get(name) for name in ("avx512_bf16", "amx_bf16", "bf16"))
    return bool(getattr(torch.cpu, "_is_avx512_bf16_supported", bool)())


def could_use_bfloat16(model: Network) -> bool:
    """Return whether a model runs in float32 on a CPU with native bfloat16."""
    lower = (torch.bfloat16, torch.float16, torch.int8)
    if any(getattr(module, "compute_dtype", None) in lower for module in model.modules()):
        return False  # a reduced model that already runs in a lower precision
    dtypes = {parameter.dtype for parameter in model.parameters()}
    return model.device.type == "cpu" and dtypes == {torch.float32} and has_native_bfloat16()


def estimated_gain(model: Network) -> str | None:
    """Return the advice of `oasis upscale`, which runs nothing. It has no evidence about OASIS models."""
    if capabilities_of(model).is_oasis or not could_use_bfloat16(model):
        return None
    return f"{ESTIMATED_GAIN}; `oasis estimate` measures it for {model.name}"


@torch.no_grad()
def measured_gain(model: Network) -> str | None:
    """Time a model in both precisions, in interleaved rounds, and return the advice of `oasis estimate`."""
    if not could_use_bfloat16(model):
        return None
    if sum(parameter.numel() for parameter in model.parameters()) > MAX_COPIED_PARAMETERS:
        return ESTIMATED_GAIN
    frames = 1 if capabilities_of(model).is_frame_wise else TRIAL_SIZE[0]
    lq = trial_clip(frames, *TRIAL_SIZE[1:]).transpose(0, 1)[None] * 2 - 1
    try:
        reduced = copy_module(model).to(torch.bfloat16)
        mse = float((reduced(lq.bfloat16()).float() - model(lq)).square().mean())  # also the warm-up
    except (RuntimeError, TypeError, ValueError):  # an operator has no bfloat16 kernel, or the model mixes precisions
        return f"{model.name} does not run with --dtype bfloat16"
    if not math.isfinite(mse):
        return f"{model.name} returns NaN or infinity with --dtype bfloat16"
    calls = {"bfloat16": partial(reduced, lq.bfloat16()), "float32": partial(model, lq)}
    gain = measure(calls, MIN_ROUNDS, warm_up=0)["float32"].ratio or 1.0
    measured = f"measured here on a {TRIAL_SIZE[2]}x{TRIAL_SIZE[1]} clip"
    if gain < MIN_SPEEDUP:
        return f"--dtype bfloat16 is not worthwhile: it is {gain:.2f} times as fast as float32 ({measured})"
    psnr = psnr_from_mse(mse, data_range=2, max_psnr=100)
    return (
        f"--dtype bfloat16 makes the network {gain:.2f} times as fast, at {psnr:.0f} dB PSNR relative to float32 "
        f"({measured})"
    )
