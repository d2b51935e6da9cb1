"""Models of others, run in all the ways in which people run them, against `plain_runs`.

A combination gives the answer of a plain run, or is refused in a sentence that names the cause. `MODES` and the models
in `plain_runs` grow by a line each; the default tests take a few of the grid, `pytest -m slow` the others.
"""

import contextlib
import functools
import random
import re
import warnings
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

import accelerate
import accelerate.hooks
import diffusers
import numpy as np
import pytest
import torch
from diffusers.hooks import HookRegistry, LayerSkipConfig, apply_layer_skip
from reference_runs import MODELS, Answer, Model, first_tensor, fresh, run_plainly
from torch import Tensor, nn
from torch.testing._internal.distributed.fake_pg import FakeStore

from oasis import adapters, heads
from oasis.attention.capture.numbering import FIRST_AXIAL
from oasis.attention.patterns import GLOBAL, window
from oasis.heads.weight_hash import weights_sha256
from oasis.routing import FRAME, Pattern, RoutingTable

Inputs = Mapping[str, Any]


def pattern_for(spec: Model) -> Pattern:
    """Return a pattern that narrows heads on the grid of a model."""
    return FRAME if spec.grid.t > 1 else window(2, 2) if spec.grid.h > 1 else window(1, 4)


@functools.cache
def answer_of(name: str, reads: Callable[[str, Any], Any], narrowed: bool) -> Answer:
    """Return the answer of a model as it was made, which most ways share; `reads`: what becomes of its inputs."""
    spec = MODELS[name]
    inputs = {key: reads(key, value) for key, value in spec.inputs.items()}
    with torch.no_grad():
        return run_plainly(fresh(name), spec, pattern_for(spec), inputs, narrowed)


def other_half(name: str, value: Any) -> Any:
    """Return the input without the prompt, or with another."""
    return value.flip(-1) if isinstance(value, Tensor) and value.ndim > 1 and "mask" not in name else value


def both_halves(name: str, value: Any) -> Any:
    """Return the input with the prompt and without, in one batch."""
    batched = isinstance(value, Tensor) and value.ndim > 0 and name != "padding_mask"
    return torch.cat([value, other_half(name, value)]) if batched else value


def in_half_precision(name: str, value: Any) -> Any:
    return value.bfloat16() if isinstance(value, Tensor) and value.is_floating_point() else value


def unchanged(name: str, value: Any) -> Any:
    return value


@dataclass(frozen=True, kw_only=True)
class Mode:
    """A way of running a model: how it is prepared and called, and what it must give.

    `reads`: for each forward of a prompt, what becomes of an input. `tokens`: what people say of the sequence.
    `refusal`: what a refusal must name, where one is allowed; `watches`: whether only a routing may be refused.
    `whole`: whether all layers run in every forward of which `call` returns the output. `trains`: whether `prepare`
    changes weights. `compiles`: whether it takes long to run the model without OASIS, which runs it uncompiled.
    """

    prepare: Callable[[nn.Module], nn.Module] = lambda model: model
    run: Callable[[nn.Module, Inputs], Any] = lambda model, arguments: model(**arguments)
    reads: tuple[Callable[[str, Any], Any], ...] = (unchanged,)
    tokens: Callable[[Model], Any] = lambda spec: spec.tokens
    refusal: str = ""
    watches: bool = False
    tolerance: float = 1e-4
    whole: bool = True
    trains: bool = False
    compiles: bool = False

    def inputs(self, arguments: Inputs) -> list[Inputs]:
        """Return what the forwards of a prompt read."""
        return [{name: read(name, value) for name, value in arguments.items()} for read in self.reads]

    def call(self, model: nn.Module, arguments: Inputs) -> list[Tensor]:
        """Run the model for a prompt, and return the output of every forward."""
        with torch.no_grad():
            return [first_tensor(self.run(model, inputs)) for inputs in self.inputs(arguments)]

    def answers(self, name: str, narrowed: bool) -> list[Answer]:
        """Return the answer for every whole forward; if `narrowed`, heads of odd numbers see the pattern alone."""
        if not self.trains:
            return [answer_of(name, reads, narrowed) for reads in self.reads]
        spec, model = MODELS[name], self.prepare(fresh(name))
        with torch.no_grad():
            return [
                run_plainly(model, spec, pattern_for(spec), arguments, narrowed)
                for arguments in self.inputs(spec.inputs)
            ]


class Offloaded(Mode):
    """What `enable_model_cpu_offload` does around every prompt."""

    def call(self, model: nn.Module, arguments: Inputs) -> list[Tensor]:
        outputs = super().call(model, arguments)
        accelerate.hooks.remove_hook_from_module(model, recurse=True)
        return outputs + super().call(self.prepare(model), arguments)


class Skipping(Mode):
    """Guidance that runs a second time without the first layer, and goes on with the next step."""

    def call(self, model: nn.Module, arguments: Inputs) -> list[Tensor]:
        outputs = super().call(model, arguments)
        assert isinstance(model, diffusers.ModelMixin)
        name = next(name for name in ("blocks", "transformer_blocks") if hasattr(model, name))
        apply_layer_skip(model, LayerSkipConfig(indices=[0], fqn=name))
        super().call(model, arguments)
        for module in model.modules():
            registry: HookRegistry | None = getattr(module, "_diffusers_hook", None)
            for hook in list(registry.hooks) if registry else ():
                registry.remove_hook(hook, recurse=False)
        return outputs + super().call(model, arguments)


class Cached(Mode):
    """Two steps with the same input, of which a cache answers the second."""

    def call(self, model: nn.Module, arguments: Inputs) -> list[Tensor]:
        model._reset_stateful_cache()
        with model.cache_context("prompt"):
            return super().call(model, arguments) + super().call(model, arguments)


def after(method: str, *values: Any, **kwargs: Any) -> Callable[[nn.Module], nn.Module]:
    """Return a function that calls a method of a model, and returns the model."""

    def prepare(model: nn.Module) -> nn.Module:
        getattr(model, method)(*values, **kwargs)
        return model

    return prepare


@torch.inference_mode()
def infer(model: nn.Module, arguments: Inputs) -> Tensor:
    return first_tensor(model(**arguments)).clone()


def say_tokens(spec: Model) -> Any:
    video, others = {"video": (spec.grid.t, spec.grid.h, spec.grid.w)}, {"text": spec.text}
    return spec.tokens or ({**others, **video} if spec.first else {**video, **others})


def parallelise(model: nn.Module) -> nn.Module:
    if not torch.distributed.is_initialized():
        torch.distributed.init_process_group("fake", store=FakeStore(), rank=0, world_size=2)
    return nn.parallel.DistributedDataParallel(model)


@torch.no_grad()
def train(model: nn.Module) -> nn.Module:
    for tensor in model.parameters():
        tensor.mul_(1.05)
    return model


def write_out(model: nn.Module) -> nn.Module:
    """Let a softmax between two products take the place of torch's kernel."""
    if isinstance(model, diffusers.ModelMixin):
        assert hasattr(model, "set_default_attn_processor")
        model.set_attn_processor(diffusers.models.attention_processor.AttnProcessor())
    elif hasattr(model, "set_attn_implementation"):
        model.set_attn_implementation("eager")
    for module in model.modules():
        if hasattr(module, "fused_attn"):
            module.fused_attn = False
    return model


def call_in_parts(model: nn.Module, arguments: Inputs) -> Any:
    """Do as a pipeline whose own function calls the blocks of a model, and never the model."""
    return type(model).forward(model, **arguments)


CPU = torch.device("cpu")
MODES: dict[str, Mode] = {
    "plain": Mode(),
    "in inference mode": Mode(run=infer),
    "by its forward": Mode(run=lambda model, arguments: model.forward(**arguments)),  # which passes hooks by
    "in parts": Mode(run=call_in_parts, refusal="calls .* directly|known token grid.* tokens="),
    "in parts, with tokens": Mode(run=call_in_parts, tokens=say_tokens),
    "offloaded": Offloaded(prepare=lambda model: accelerate.cpu_offload_with_hook(model, CPU)[0]),
    "offloaded layer by layer": Mode(prepare=lambda model: accelerate.cpu_offload(model, execution_device=CPU)),
    "sliced": Mode(prepare=after("set_attention_slice", "max"), refusal="attention slicing", watches=True),
    "sliced in halves": Mode(prepare=after("set_attention_slice", "auto"), refusal="attention slicing", watches=True),
    "in DDP": Mode(prepare=parallelise),
    "compiled": Mode(prepare=lambda model: torch.compile(model, backend="eager"), compiles=True),
    "compiled in place": Mode(prepare=after("compile", backend="eager"), compiles=True),
    "skipping a layer": Skipping(),
    "guided in two calls": Mode(reads=(unchanged, other_half)),
    "guided in one batch": Mode(reads=(both_halves,)),
    "in half precision": Mode(prepare=after("bfloat16"), reads=(in_half_precision,), trains=True, tolerance=0.1),
    "trained": Mode(prepare=train, trains=True),
    "fused": Mode(prepare=after("fuse_qkv_projections")),
    "written out": Mode(prepare=write_out),
    "first block cache": Cached(
        prepare=after("enable_cache", diffusers.FirstBlockCacheConfig(threshold=10.0)), whole=False
    ),
    "pyramid attention broadcast": Cached(
        prepare=after(
            "enable_cache",
            diffusers.PyramidAttentionBroadcastConfig(
                spatial_attention_block_skip_range=2,
                spatial_attention_timestep_skip_range=(0, 1000),
                spatial_attention_block_identifiers=("blocks",),
                current_timestep_callback=lambda: 400,
            ),
        ),
        whole=False,
    ),
}
GRID = [(name, mode) for name in MODELS for mode in MODES if not MODELS[name].real]


@contextlib.contextmanager
def refusable(mode: Mode) -> Iterator[None]:
    """Accept a refusal that names the cause, where one is allowed."""
    try:
        yield
    except ValueError as error:
        if not mode.refusal or not re.search(mode.refusal, str(error)):
            raise


def check_watched(name: str, mode: Mode, dense: list[Tensor]) -> None:
    spec, pattern = MODELS[name], pattern_for(MODELS[name])
    model = mode.prepare(fresh(name))
    table = heads.HeadTable(model, patterns=[pattern.name])
    with heads.watch(model, table, tokens=mode.tokens(spec)) as recorded:
        for before, after in zip(dense, mode.call(model, spec.inputs), strict=True):
            torch.testing.assert_close(after, before)
    assert recorded.step == 0 or mode.refusal or "timestep" not in spec.inputs
    result: dict[str, list[float]] = {}
    for row in sorted(table.rows, key=lambda row: (row["layer"], row["head"])):
        if row["layer"] < FIRST_AXIAL:  # the reference has no temporal layers
            result.setdefault(row["clip"], []).append(row["kl_mean"])
    if isinstance(mode, Skipping) and "VACE" not in name and len(recorded.numbers) > 1:
        assert {row["layer"] for row in table.rows if row["clip"] == "forward 1" and row["layer"] < FIRST_AXIAL} == set(
            range(1, len(recorded.numbers))
        )
    whole = [values for values in result.values() if len(values) == max(map(len, result.values()))]
    assert len(whole) == len(dense) or not mode.whole
    answers = mode.answers(name, narrowed=False)
    for number, values in enumerate(whole):
        answer = answers[number % len(answers)]
        layers = [kl for _, kl in sorted(answer.layers, key=order_in(name))]
        np.testing.assert_allclose(values, torch.cat(layers), atol=mode.tolerance)


def order_in(name: str) -> Callable[[tuple[str, Tensor]], Any]:
    """Return in which order layers are numbered: VACE's by their names, others as they run."""
    return (lambda layer: layer[0]) if "VACE" in name else lambda _: 0


def check_routed(name: str, mode: Mode, dense: list[Tensor]) -> None:
    spec, pattern = MODELS[name], replace(pattern_for(MODELS[name]), text=MODELS[name].text)
    model = mode.prepare(fresh(name))
    layers = answer_of(name, unchanged, False).layers
    count = len(layers[0][1])
    table = RoutingTable(
        model="any",
        weights_sha256=weights_sha256(model),
        patterns={"G": replace(GLOBAL, text=spec.text), "P": pattern},
        layers=("GP" * count,) * len(layers),
    )
    table = replace(table, layers=tuple(letters[:count] for letters in table.layers))
    adapters.route(model, table, tokens=mode.tokens(spec))
    outputs = mode.call(model, spec.inputs)
    adapters.unroute(model)
    answers = mode.answers(name, narrowed=True)
    for number, output in enumerate(outputs):
        if mode.whole or torch.equal(dense[number], dense[0]):  # some caches only come near it
            expected = answers[number % len(answers)].output
            assert distance(output, expected) < min(mode.tolerance, distance(output, dense[number]) / 2)
    if not mode.compiles:
        for before, after in zip(dense, mode.call(model, spec.inputs), strict=True):
            torch.testing.assert_close(after, before)


def distance(output: Tensor, expected: Tensor) -> float:
    """Return the error of an output, relative to its length."""
    return float((output - expected).double().norm() / expected.double().norm())


def check(name: str, mode_name: str) -> None:
    mode = MODES[mode_name]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            dense = (MODES["plain"] if mode.compiles else mode).call(
                fresh(name) if mode.compiles else mode.prepare(fresh(name)), MODELS[name].inputs
            )
        except Exception as error:
            pytest.skip(f"without OASIS, {name} cannot run so: {type(error).__name__} {error}"[:200])
        with contextlib.nullcontext() if mode.watches else refusable(mode):
            check_watched(name, mode, dense)
        with refusable(mode):
            check_routed(name, mode, dense)


@pytest.fixture(autouse=True)
def leave_no_process_group() -> Iterator[None]:
    yield
    if torch.distributed.is_initialized():
        torch.distributed.destroy_process_group()


QUICK = random.Random(3).sample([(name, mode) for name, mode in GRID if not name.startswith("UNet")], 12)


@pytest.mark.sampled(32)
@pytest.mark.parametrize(
    ("name", "mode"), [pytest.param(*case, marks=() if case in QUICK else pytest.mark.slow) for case in GRID]
)
def test_models_give_the_answer_of_a_plain_run_or_say_why_not(name: str, mode: str) -> None:
    check(name, mode)


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("mode", ["plain", pytest.param("written out", marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize("name", [name for name in MODELS if MODELS[name].real])
def test_published_weights_give_the_answer_of_a_plain_run(name: str, mode: str) -> None:
    try:
        fresh(name)
    except OSError as error:
        pytest.skip(f"Hugging Face's hub does not give {name}: {str(error).splitlines()[0]}")
    check(name, mode)
