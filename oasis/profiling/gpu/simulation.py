"""Run a module as it would run on CUDA. Meta tensors stand for those on the GPU, and CPU tensors stay on the host."""

import contextlib
import copy
import functools
import weakref
from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from oasis.attention.tensors import tensors_in
from oasis.errors import UserError
from oasis.networks.loading.cuda_calls import redirected
from oasis.profiling import kinds
from oasis.profiling.flops import FlopCount, is_external
from oasis.profiling.gpu.autocast import Autocast
from oasis.profiling.gpu.devices import Gpu
from oasis.profiling.gpu.kernels import Kernel, has_rule, is_channels_last, kernels_of
from oasis.profiling.gpu.rates import seconds_of
from oasis.profiling.known_values import MAX_ELEMENTS
from oasis.profiling.live_memory import LiveMemory, storage_of
from oasis.profiling.operators import Operator, bytes_of
from oasis.profiling.shapes import Answers, NeedsValues, ShapeCounter, calling_line, signature_of, without_values
from oasis.runs.patching import patched

WEIGHTS, INPUTS, WORKSPACE = "the weights", "the inputs", "the kernel's workspace"
_WAITS = ("_local_scalar_dense", "equal", "nonzero")
"""Operators whose result the host needs at once."""


@dataclass(frozen=True, kw_only=True)
class GpuCount(FlopCount):
    """The count of a pass on a GPU.

    Attributes:
        nanoseconds: The estimated time by module and kind, without children.
        memory_by_site: The most bytes in use, by module and operator.
        peak_site: The one with the most in the pass that was traced.
        alive: The bytes that are alive there: weights, inputs, workspace, and the results of each module.
        without_rule: The operators whose kernels are not known.
        precision: That in which most products are computed.
        is_video: Whether it got several frames, as a tensor with five axes.
    """

    SUMMED = (*FlopCount.SUMMED, "nanoseconds")
    PEAKS = (*FlopCount.PEAKS, "memory_by_site", "alive")

    nanoseconds: dict[tuple[str, str], int]
    memory_by_site: dict[tuple[str, str], int]
    peak_site: tuple[str, str]
    alive: dict[str, int]
    without_rule: tuple[str, ...]
    precision: str
    is_video: bool


class _GpuMemory(LiveMemory):
    """Counts only what is on the GPU, and remembers the `origin` that each tensor had when it was added."""

    def __init__(self) -> None:
        super().__init__()
        self.origin = WEIGHTS
        self.by_origin = Counter[str]()

    def add(self, tensors: Iterable[Tensor]) -> None:
        super().add(filter(_is_on_gpu, tensors))

    def _add_storage(self, storage: torch.UntypedStorage) -> None:
        super()._add_storage(storage)
        self.by_origin[self.origin] += storage.nbytes()
        weakref.finalize(storage, self.by_origin.subtract, {self.origin: storage.nbytes()}).atexit = False


class GpuCounter(ShapeCounter):
    """Counts a copy of a model, and notes the kernels and the memory that it would have on a GPU.

    Attributes:
        stretches: The kernels; see `oasis.profiling.gpu.rates.Stretch`.
    """

    memory: _GpuMemory
    allows_other_operators = False
    """See `oasis.model.memory.is_plain_inference`."""

    def __init__(
        self,
        model: nn.Module,
        answers: Answers | None = None,
        results: dict[Hashable, Any] | None = None,
        *,
        gpu: Gpu,
        autocast: torch.dtype | None = None,
    ) -> None:
        if autocast not in (None, torch.float16, torch.bfloat16):
            raise UserError(f"autocast is {autocast!r}; pass torch.float16 or torch.bfloat16, or leave it out")
        tensors = [*model.parameters(), *model.buffers()]
        twins = {id(tensor): _on_gpu(tensor) for tensor in tensors}
        moved = copy.deepcopy(model, dict(twins)).to("meta")
        super().__init__(moved, answers or {}, {} if results is None else results, memory=_GpuMemory())
        self.stretches = [Counter[tuple[str, Kernel]]()]
        self._gpu = gpu
        self._memory_by_site = Counter[tuple[str, str]]()
        self._peak_site = ("", "")
        self._alive = Counter[str]()
        self._is_video = False
        self._without_rule: set[str] = set()
        self._autocast = Autocast(autocast)
        self._hollow = weakref.WeakSet[torch.UntypedStorage]()
        """The host's tensors that were not computed. Their memory is never touched, and so never really allocated."""
        self._kernels: dict[Hashable, list[Kernel]] = {}
        for tensor in (x for x in tensors if not isinstance(x, nn.Parameter) or x.numel() == 1):
            self._keep_values(twins[id(tensor)], tensor)

    def _keep_values(self, twin: Tensor, tensor: Tensor) -> Tensor:
        if not tensor.is_meta and tensor.numel() <= MAX_ELEMENTS:
            self._known.remember(twin, tensor.detach().cpu().clone())
        return twin

    def run(self, *inputs: Any, **keywords: Any) -> GpuCount:
        """Move the inputs to the GPU, call the model, and return the count. Small inputs keep their values."""

        def move(tensor: Tensor) -> Tensor:
            twin = without_values(tensor)
            self.memory.add([twin])
            self._is_video |= tensor.ndim == 5 and min(tensor.shape[1:3]) > 1
            return self._keep_values(twin, tensor) if tensor.ndim < 3 else twin

        self.memory.origin = INPUTS
        inputs, keywords = tree_map_only(Tensor, functools.cache(move), (inputs, keywords))
        with self.as_on_cuda():
            count = super().run(*inputs, **keywords)
        flops = dict.fromkeys(("float32", "tf32", "half"), 0.0)
        for (_, kernel), launches in (item for stretch in self.stretches for item in stretch.items()):
            if kernel.unit in flops:
                flops[kernel.unit] += launches * kernel.work
        return GpuCount(
            **vars(count),
            nanoseconds={key: round(1e9 * time) for key, time in seconds_of(self.stretches, self._gpu).items()},
            memory_by_site=dict(self._memory_by_site),
            peak_site=self._peak_site,
            alive=dict(self._alive),
            without_rule=tuple(sorted(self._without_rule)),
            precision=max(flops, key=flops.__getitem__),
            is_video=self._is_video,
        )

    @contextlib.contextmanager
    def as_on_cuda(self) -> Iterator[None]:
        """Follow `.cuda()` and autocast in a block, and run an RMS norm as one kernel."""
        with redirected(torch.device("meta")), self._autocast.installed(), patched(torch, {"rms_norm": self._rms_norm}):
            yield

    def _rms_norm(self, x: Tensor, shape: Sequence[int], weight: Tensor | None = None, eps: Any = None) -> Tensor:
        with self.in_phase("hidden"):
            output = x.new_empty(x.shape)
        self._record_whole(Operator("rms_norm", None, tensors_in([x, weight]), [output], (x, shape)))
        return output

    def run_attention(self, query: Tensor, key: Tensor, value: Tensor, *args: Any, **kwargs: Any) -> Tensor:
        """Run torch's attention in the precision of autocast."""
        cast = functools.partial(self._autocast.cast, dtype=self._autocast.dtype)
        query, key, value, *options = cast((query, key, value, *args))
        return super().run_attention(query, key, value, *options, **{name: cast(x) for name, x in kwargs.items()})

    def enter_module(self, module: nn.Module, args: Any) -> None:
        """Note that a module starts. Raises NeedsValues if it computes outside PyTorch."""
        if is_external(module):
            raise NeedsValues(f"its {type(module).__name__} computes outside PyTorch")
        self.memory.origin = WEIGHTS
        super().enter_module(module, args)

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the result of one operator, on the device and in the layout that it would have."""
        operands = tensors_in((*args, *kwargs.values()))
        device = kwargs.get("device")
        if not (any(map(_is_on_gpu, operands)) if device is None else device.type == "meta"):
            return self._execute_on_host(func, args, kwargs, operands)
        if any(self._lacks_values(x) for x in operands if not x.is_meta):
            return self._execute_without_values(func, args, kwargs)
        result = super().execute(func, args, kwargs)
        if func is torch.ops.aten.convolution.default and any(map(is_channels_last, args[:2])):
            return result.new_empty(result.movedim(1, -1).shape).movedim(-1, 1)
        return result

    def _lacks_values(self, tensor: Tensor) -> bool:
        return self._known.of(tensor) is None if tensor.is_meta else storage_of(tensor) in self._hollow

    def _execute_on_host(self, func: Any, args: Any, kwargs: Mapping[str, Any], operands: Sequence[Tensor]) -> Any:
        if getattr(func, "is_view", False):
            return func(*args, **kwargs)
        if any(map(self._lacks_values, operands)):
            result = self._execute_without_values(func, args, kwargs)
        else:
            result = super().execute(func, args, kwargs)
        return tree_map_only(Tensor, self._on_host, result)

    def _on_host(self, tensor: Tensor) -> Tensor:
        if tensor.is_meta:
            tensor = torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype)
            self._hollow.add(tensor.untyped_storage())
        return tensor

    def note_read(self, tensor: Tensor, method: str) -> None:
        """Raise NeedsValues if the model reads a whole tensor that has none."""
        if method in ("numpy", "__array__", "tolist") and self._lacks_values(tensor):
            raise NeedsValues("line {1} of {0} reads the values of a tensor".format(*calling_line()))

    def record(self, operator: Operator) -> None:
        """Count an operator, and note its kernels and its memory."""
        module = self._innermost_module(operator.operands) if operator.flops else self._stack[-1]
        self.memory.origin = module
        super().record(operator)
        if operator.is_view:
            return
        kernels = self._kernels_of(operator)
        if self._use.running and kinds.is_norm(type(self._use.running[-1])):
            kernels = [x._replace(kind=kinds.within_norm(x.kind)) for x in kernels]
        self.stretches[-1].update((module, kernel) for kernel in kernels)
        if any(kernel.unit == "transfer" for kernel in kernels):
            self.stretches.append(Counter())
        workspace = sum(kernel.workspace for kernel in kernels)
        in_use = self.memory.now + workspace
        self._own_peaks[module] = max(self._own_peaks[module], in_use)
        site = module, operator.name
        if in_use > self._memory_by_site[self._peak_site]:
            self._peak_site = site
            self._alive = self.memory.by_origin + Counter({WORKSPACE: workspace})
        self._memory_by_site[site] = max(self._memory_by_site[site], in_use)

    def _kernels_of(self, operator: Operator) -> list[Kernel]:
        tensors = [*operator.operands, *operator.results]
        on_host = [x for x in tensors if not _is_on_gpu(x)]
        if tensors and len(on_host) == len(tensors):
            return [Kernel(kinds.HOST, operator.moved_bytes, "host", operator.flops or 0)]
        if operator.name in _WAITS or (on_host and operator.name in ("_to_copy", "copy")):
            return [Kernel(kinds.HOST, bytes_of(on_host[:1]), "transfer")]
        key = operator.name, operator.flops, signature_of(operator.args), signature_of(tensors)
        if key not in self._kernels:
            self._kernels[key] = kernels_of(operator)
            self._without_rule.update(() if has_rule(operator) else [operator.name])
        return self._kernels[key]


def _is_on_gpu(tensor: Tensor) -> bool:
    """Return whether a tensor stands for one on the GPU. A function's network cannot be copied, and stays real."""
    return tensor.is_meta or isinstance(tensor, nn.Parameter)


def _on_gpu(tensor: Tensor) -> Tensor:
    twin = without_values(tensor)
    return nn.Parameter(twin, tensor.requires_grad) if isinstance(tensor, nn.Parameter) else twin
