"""The heads of the OASIS model: their profile for its routing, and the comparison with random routings."""

from collections.abc import Callable
from pathlib import Path

from oasis.benchmark.methods import exclusive_gpus
from oasis.benchmark.progress import logger, step
from oasis.benchmark.steps.setup import Setup
from oasis.core.runs.timing.machine import describe_processor


def write_routing(setup: Setup) -> None:
    """Profile the heads, if a method needs their routing."""
    if any(network.choice.routing == setup.heads / "routing.json" for network in setup.networks):
        with step("profiling the attention heads", is_planning=False):
            _profile_heads(setup)


def study_heads(setup: Setup) -> None:
    """Measure the fidelity, the FLOPs and the attention time of routings, and write their tables."""
    from oasis.benchmark.costs import head_study, routing_fidelity

    logger.info(f"The tables are in {setup.out / 'leaderboard.md'}. Now comparing KL-based and random head routing.")
    heads_csv = _profile_heads(setup)
    path = _call_on_device(setup, routing_fidelity.measure_fidelity, heads_csv, setup.work)
    setup.results.put_fidelity(path, device := setup.request.chosen_device)
    setup.results.put_study(head_study.flops_by_component(setup.networks, setup.store), {})
    if setup.request.timing:
        times = head_study.attention_times(device, setup.store)
        setup.results.put_study(times, {"processor": describe_processor(device)})


def _profile_heads(setup: Setup) -> Path:
    from oasis.benchmark.costs import routing_fidelity

    return _call_on_device(setup, routing_fidelity.profile_heads, setup.heads)


def _call_on_device(setup: Setup, study: Callable[..., Path], *paths: Path) -> Path:
    model, device = setup.request.model, setup.request.chosen_device
    return exclusive_gpus.call_on(device, f"the heads of {model} cannot be studied", study, model, device, *paths)
