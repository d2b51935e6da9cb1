"""The heads axis takes a pattern with a summary."""

import planted
import pytest
from mini_models import checkpoint

import oasis

RANDOM_HALF = "axis == 'heads' and selection == 'random' and level == 0.5"


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time", "no_reduction")
def test_restricted_heads_lose_less_and_cost_more_with_a_summary(tmp_path):
    model, clips = str(checkpoint(tmp_path / "model")), planted.clips(2, side=24)
    options = {"calibration": planted.clips(1, side=96, seed=1), "crop": (24, 24), "size": (24, 24), "frames": 3}
    options |= {"axes": "heads", "seeds": 1, "runtime": "torch", "device": "cpu"}
    plain, summarised = (
        oasis.analyze(model, clips, pattern=pattern, **options).variants.query(RANDOM_HALF).iloc[0]
        for pattern in ("window-6x6", "window-6x6+summary16")
    )
    assert summarised["psnr_to_original"] > plain["psnr_to_original"] + 1
    assert plain["flops_ratio"] < summarised["flops_ratio"] < 1
