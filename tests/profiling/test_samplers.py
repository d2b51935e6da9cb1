"""Diffusion samplers and models that need values are counted exactly."""

import pytest
import torch
import torch.nn.functional as F
from einops import rearrange
from torch import nn

from oasis.profiling.api import profile_model
from oasis.profiling.recording.device import NeedsValues
from oasis.profiling.shapes import record_on_shapes

CONVENTION = {"layout": "tchw", "value_range": "0..1", "scale": 1, "size_multiple": 8, "min_size": 8, "stateful": False}
SIZE = (7, 184, 320)
TOKENS = (7, 23, 40)
WIDTH, TEXT = 8, 50


class Denoiser(nn.Module):
    """One attention among the tokens that `groups` puts together, with text tokens in each group."""

    def __init__(self, groups: str = "1 (t h w)", text: int = 0, *, written_out: bool = False) -> None:
        super().__init__()
        self.embed, self.groups, self.text, self.written_out = nn.Conv2d(3, WIDTH, 8, 8), groups, text, written_out

    def forward(self, frames):
        x = rearrange(self.embed(frames), f"t c h w -> {self.groups} c")[:, None]
        x = F.pad(x, (0, 0, self.text, 0)).contiguous()
        x = (x @ x.mT).softmax(-1) @ x if self.written_out else F.scaled_dot_product_attention(x, x, x)
        return frames + x.mean()


def macs_of(groups: int, text: int = 0) -> int:
    tokens = TOKENS[0] * TOKENS[1] * TOKENS[2]
    return tokens * WIDTH * 3 * 64 + 2 * groups * (tokens // groups + text) ** 2 * WIDTH


class Sampler(nn.Module):
    def __init__(self, scheduler) -> None:
        super().__init__()
        self.denoiser, self.scheduler = Denoiser(), scheduler

    def forward(self, lq):
        generator = torch.Generator(lq.device).manual_seed(0)
        x = torch.randn(lq.shape, generator=generator, device=lq.device)
        self.scheduler.set_timesteps(4, device=lq.device)
        for timestep in self.scheduler.timesteps:
            x = self.scheduler.step(self.denoiser(x), timestep, x).prev_sample
        return lq + 1e-6 * x.tanh()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "calls"),
    [
        ("DDIM", 4),
        ("DDPM", 4),
        ("EulerDiscrete", 4),
        ("HeunDiscrete", 7),
        ("DPMSolverMultistep", 4),
        ("UniPCMultistep", 4),
        ("FlowMatchEulerDiscrete", 4),
        ("LCM", 4),
    ],
)
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_every_step_of_a_scheduler_is_counted(name: str, calls: int) -> None:
    import diffusers

    profile = profile_model(Sampler(getattr(diffusers, f"{name}Scheduler")()), SIZE, device="cpu", **CONVENTION)
    assert (profile.macs, profile.reads_values) == (calls * macs_of(1), False)


def test_a_hand_written_schedule_keeps_its_values() -> None:
    denoiser = Denoiser()

    def sample(x):
        sigmas = torch.linspace(1, 0, 6, device=x.device) * x.new_ones(1) * torch.tensor([2], device=x.device)
        sigmas[1] = 0
        for _ in range(int((sigmas > 0.5).sum())):
            x = denoiser(x)
        return x

    profile = profile_model(sample, SIZE, device="cpu", **CONVENTION)
    assert (profile.macs, profile.reads_values) == (3 * macs_of(1), False)


def test_a_value_that_the_input_overwrites_is_no_longer_known() -> None:
    class Mixing(nn.Module):
        def forward(self, x):
            steps = torch.zeros(2, device=x.device)
            steps[1:] += x.mean()
            return int(steps.sum())

    with pytest.raises(NeedsValues):
        record_on_shapes(Mixing(), [torch.empty(3, device="meta")])


@pytest.mark.parametrize(
    ("groups", "count", "text", "written_out"),
    [
        ("1 (t h w)", 1, TEXT, False),
        ("t (h w)", TOKENS[0], 0, True),
        ("(h w) t", TOKENS[1] * TOKENS[2], 0, False),
        ("(t h) w", TOKENS[0] * TOKENS[1], TEXT, True),
    ],
)
def test_attention_behind_numpy_code_is_counted_in_a_real_pass(groups, count, text, written_out) -> None:
    denoiser = Denoiser(groups, text, written_out=written_out)
    profile = profile_model(lambda x: denoiser(torch.from_numpy(x.numpy())), SIZE, device="cpu", **CONVENTION)
    assert profile.reads_values and profile.macs == macs_of(count, text)
