"""What is called idle really is: a second run on real tensors loses all of it, and gives the same bits."""

import random
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from torch import nn

from oasis import networks
from oasis.profiling.flops import record_call
from oasis.profiling.gpu.module_costs import scope_of
from oasis.profiling.idle.findings import find_idle_memory
from oasis.profiling.idle.spans import CONVERTED, IDLE_WEIGHTS, KINDS, PARTLY_READ, SAVED_FOR_BACKWARD, Usages
from oasis.profiling.idle.stages import Stages
from oasis.profiling.recording.meta_device import is_view
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.trace.model import Metadata, Trace


class Watching(Recorder):
    """Keeps weak references to the storages, in the order of the trace, and notes which bytes each step touches."""

    def __init__(self):
        super().__init__()
        Watching.latest = self
        self.memory, self.views = [], []
        add = self.storages._add

        def watch(storage, device):
            self.memory.append(weakref.ref(storage))
            return add(storage, device)

        self.storages._add = watch

    def record(self, name, flops, arguments, attention=""):
        super().record(name, flops, arguments, attention)
        self.views.append([(x.shape, x.stride(), x.storage_offset(), x.element_size()) for x in arguments.operands])


class Freeing(Watching):
    """Frees each storage while it is idle, or poisons it except for the part that the first run touched later."""

    def __init__(self, run, spans, views):
        super().__init__()
        self.run, self.first_views = run, views
        self.number_of = {storage: number for number, storage in enumerate(run.storages)}
        self.waiting = sorted((span for span in spans if span.bytes > 0), key=lambda span: -span.steps.start)
        self.moved, self.sizes, self.poisoned = [], {}, {}
        self.peak = 0

    def storage(self, span):
        return self.memory[self.number_of[span.storage]]()

    def run_operator(self, func, args, kwargs):
        with self.hidden():
            if not is_view(func):
                self.apply_spans()
            freed = [x.untyped_storage() for x in args[:1] if is_view(func) and not x.untyped_storage().nbytes()]
            for storage in freed:  # torch checks the bounds of a view, although it reads nothing
                storage.resize_(self.sizes.get(id(storage), 0))
        result = super().run_operator(func, args, kwargs)
        with self.hidden():
            for storage in freed:
                storage.resize_(0)
            if not is_view(func):
                alive = [(number, memory()) for number, memory in enumerate(self.memory) if memory() is not None]
                self.peak = max(self.peak, sum(min(x.nbytes(), self.poisoned.get(n, 2**62)) for n, x in alive))
        return result

    def apply_spans(self):
        self.restore_weights(self.steps)
        while self.waiting and self.waiting[-1].steps.start <= self.steps:
            span = self.waiting.pop()
            if (storage := self.storage(span)) is None or self.steps not in span.steps:
                continue
            if span.kind == PARTLY_READ:
                self.poison(span, storage)
                continue
            if span.is_weight:
                self.moved.append((span, storage.clone()))
            self.sizes[id(storage)] = span.storage.bytes
            storage.resize_(0)

    def restore_weights(self, step):
        for span, values in (pair for pair in self.moved if pair[0].steps.stop <= step):
            self.storage(span).resize_(values.nbytes()).copy_(values)
        self.moved = [pair for pair in self.moved if pair[0].steps.stop > step]

    def poison(self, span, storage):
        is_touched = torch.zeros(span.storage.bytes, dtype=torch.bool)
        for step in self.run.steps[span.steps.start :]:
            for operand, (shape, strides, offset, size) in zip(
                step.operands, self.first_views[step.index], strict=True
            ):
                if operand is span.storage:
                    is_touched.as_strided((*shape, size), (*(size * x for x in strides), 1), size * offset).fill_(True)
        torch.empty(0, dtype=torch.uint8).set_(storage).masked_fill_(~is_touched, 255)
        self.poisoned[self.number_of[span.storage]] = int(is_touched.sum())


def prove(build, clip):
    """Return the analysis of a model and its spans, after checking both on a second model."""
    outputs = []

    def run(recorder):
        torch.manual_seed(0)
        model = build().eval()
        model.register_forward_hook(lambda module, inputs, output: outputs.append(output))
        return record_call(recorder, model, [clip]), model

    first = Watching()
    recording, _ = run(first)
    trace = Trace(Metadata(), [recording])
    scope = scope_of(trace.metadata, recording.run)
    memory = find_idle_memory(trace, [scope])
    spans = Usages(scope, Stages(scope)).spans() if memory.needed_bytes < memory.peak_bytes else []
    second = Freeing(recording.run, spans, first.views)
    run(second)
    assert outputs[0].isfinite().all() and outputs[0].equal(outputs[1])
    assert second.peak <= 1.02 * memory.needed_bytes
    if all(span.kind != PARTLY_READ for span in spans):  # the promise also has the copy of such a part
        assert second.peak >= 0.98 * memory.needed_bytes
    return memory, spans


STATEMENTS = [
    "x = self.first(x).tanh()",
    "x = x + self.second(x).relu_()",
    "kept.append(x * 2)",
    "kept.append(x[:, :, ::2].clone())",
    "x = x + kept.pop(0).mean() if kept else x",
    "x[:, :2].mul_(0.5)",
    "views.append(x.repeat(1, 8, 1, 1)[:, 3:5])",
    "x = x + views.pop().sum(1, keepdim=True) if views else x",
    "self.cache = x.sin()",
    "x = x * self.cache",
    "arrays.append((x + 1).numpy())",
    "x = x + float(arrays.pop(0).mean()) if arrays else x",
    "x = x + (x * 3).flatten()[:4].tolist()[1]",
    "buffer = torch.empty_like(x); buffer[:, :4] = x[:, 4:]; buffer[:, 4:] = x[:, :4]; x = buffer",
    "other = x * 2; x = x.cos() + x.sin(); x = x + in_recorded_thread(other.mean)",
    "in_recorded_thread(lambda: kept.append(x.mul_(0.5).sin()))",
    "graph = torch.enable_grad()(lambda: self.second(x * 2).tanh().sin().mean())(); x = x + graph.detach()",
    "x = x + torch.from_numpy((x * 2).numpy()[:, ::-1].copy())",
]


def in_recorded_thread(function):
    """Call a function in another thread."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(torch.no_grad()(function)).result()


def generated(statements):
    lines = ["kept, views, arrays = [], [], []", "x = x.clone()", *statements, "return x + 1"]
    namespace = {"torch": torch, "in_recorded_thread": in_recorded_thread}
    exec("def forward(self, x):\n    " + "\n    ".join(lines), namespace)

    class Program(nn.Module):
        forward = namespace["forward"]

        def __init__(self):
            super().__init__()
            self.first, self.second, self.unused = (nn.Conv2d(8, 8, 5, padding=2) for _ in range(3))
            self.cache = torch.ones(1)

    return Program


def test_generated_programs_keep_their_bits_at_the_needed_peak():
    clip = torch.rand(1, 8, 16, 16, generator=torch.Generator().manual_seed(0))
    found, causes = set(), set()
    for seed in range(40):
        _, spans = prove(generated(random.Random(seed).choices(STATEMENTS, k=14)), clip)
        found |= {span.kind for span in spans}
        causes |= {span.cause for span in spans}
    assert found == set(KINDS) - {CONVERTED} and SAVED_FOR_BACKWARD in causes


class Decoding(nn.Module):
    def __init__(self, vae):
        super().__init__()
        self.vae = vae

    def forward(self, latents):
        return self.vae.decode(latents).sample


def cogvideox():
    from diffusers import AutoencoderKLCogVideoX

    sizes = {"block_out_channels": (8,) * 4, "latent_channels": 4, "layers_per_block": 1, "norm_num_groups": 2}
    return Decoding(AutoencoderKLCogVideoX(**sizes))


def wan():
    from diffusers import AutoencoderKLWan

    return Decoding(AutoencoderKLWan(base_dim=4, z_dim=4, num_res_blocks=1))


@pytest.mark.slow
def test_the_decoder_of_stable_diffusion_gets_no_false_promise():
    from diffusers import AutoencoderKL

    blocks = {"down_block_types": ["DownEncoderBlock2D"] * 4, "up_block_types": ["UpDecoderBlock2D"] * 4}
    sizes = {"block_out_channels": (4, 8, 16, 16), "layers_per_block": 2, "norm_num_groups": 2}
    latents = torch.rand(1, 4, 16, 16, generator=torch.Generator().manual_seed(0))
    memory, _ = prove(lambda: AutoencoderKL(**blocks, **sizes).decoder, latents)
    assert memory.resident_bytes >= 0.98 * memory.peak_bytes


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("build", "shape"),
    [(cogvideox, (1, 4, 4, 4, 4)), (wan, (1, 4, 3, 4, 4)), (lambda: networks.build("realbasicvsr"), (1, 3, 2, 32, 32))],
    ids=["cogvideox", "wan", "realbasicvsr"],
)
def test_published_networks_keep_their_bits_at_the_needed_peak(build, shape):
    memory, spans = prove(build, torch.rand(shape, generator=torch.Generator().manual_seed(0)))
    assert memory.needed_bytes < memory.peak_bytes
    assert any(span.kind != IDLE_WEIGHTS for span in spans)
