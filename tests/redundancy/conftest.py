import copy
import functools
import weakref

import pytest

from oasis.data import builtin
from oasis.networks.deploy.dispatch import GraphCall
from oasis.profiling.flops import count_flops
from oasis.redundancy.executing import timing
from oasis.redundancy.inputs import generated_clips
from oasis.redundancy.ranking import module_times
from oasis.redundancy.reducing import reduction, verification
from oasis.score.metrics import of_tensors


def cached_copies(function):
    """Return a cached function whose callers may change what they get."""
    cached = functools.lru_cache(maxsize=64)(function)
    return functools.wraps(function)(lambda *arguments, **options: copy.deepcopy(cached(*arguments, **options)))


DRAWINGS = {
    name: cached_copies(getattr(generated_clips, name)) for name in ("_cel", "_screen", "_shapes_clip", "_test_card")
}
RENDER_CLIP = cached_copies(builtin.render_clip)


@pytest.fixture(scope="module")
def clips_made_once():
    """Cache the clips that every analysis generates."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(builtin, "render_clip", RENDER_CLIP)
        for name, draw in DRAWINGS.items():
            patch.setattr(generated_clips, name, draw)
        yield


@pytest.fixture
def no_reduction(monkeypatch):
    """Let an analysis end with its variants: it times none, and searches for no reduced model."""
    monkeypatch.setattr(reduction.Reducer, "time_variants", lambda *_: {})
    monkeypatch.setattr(reduction.Reducer, "search", lambda *_: reduction.Reduction(best=None, rejected=()))


@pytest.fixture(scope="module")
def counted_time():
    """Let time be FLOPs, so that no test depends on the machine's load, and leave LPIPS out."""
    import torch

    class Call(torch.nn.Module):
        def forward(self, function):
            function()

    counts = weakref.WeakKeyDictionary()

    def seconds_of(function, device):
        model, lq = (function.func, *function.args)[-2:]
        is_model = isinstance(model, torch.nn.Module) and not function.keywords
        known, key = (counts.setdefault(model, {}), lq.shape) if is_model else (vars(function), "flops")
        if key not in known:
            known[key] = count_flops(Call(), function).total
        return 1.0 + known[key]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(timing, "seconds_of", seconds_of)
        patch.setattr(module_times, "time_shares", lambda *_: {})
        patch.setattr(of_tensors, "lpips_function", lambda device: None)
        patch.setattr(verification, "GENERATED_SIZE", (20, 28))
        patch.setattr(verification, "BUILTIN_SIZE", (24, 32))
        patch.setattr(verification, "FRAMES", 5)
        patch.setattr(generated_clips, "MIN_SMOOTH_SIZE", (40, 52))
        patch.setattr(generated_clips, "MAX_CARDS", 1)
        yield


@pytest.fixture(scope="module")
def favour_openvino(counted_time):
    """Return a function that lets OpenVINO save a tenth of the counted time, for as long as a patch lasts."""
    counted = timing.seconds_of

    def seconds_of(function, device):
        models = [value for value in (function.func, *function.args) if hasattr(value, "modules")]
        values = (value for model in models for module in model.modules() for value in vars(module).values())
        return counted(function, device) * (0.9 if any(isinstance(value, GraphCall) for value in values) else 1)

    return lambda patch: patch.setattr(timing, "seconds_of", seconds_of)
