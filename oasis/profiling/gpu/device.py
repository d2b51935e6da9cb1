"""The simulated GPU. Meta tensors stand for those on it, and CPU tensors stay on the host."""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from ...attention.tensors import tensors_in
from ...core.versions.pytorch import fuses_attention_of_shared_heads, fuses_attention_of_three_axes, lasting_storage
from ...errors import UserError
from ..data_sheet import Gpu
from ..recording.device import NeedsValues
from ..recording.known_values import MAX_ELEMENTS
from ..recording.lines import running_line
from ..recording.meta_device import LARGE, READS_A_VALUE, Answers, MetaDevice, is_view, needs_values
from ..recording.storages import storage_of
from ..trace.records import CPU, EFFICIENT, FLASH, GPU, MATH, PLACEHOLDER, ZERO_FRAMES, ZERO_NUMBER
from .autocast import Autocast
from .conditions import answer_that_passes
from .invented_values import InventedValues, OrdinaryTruths, fill_with_zeros, holds_numbers
from .kernels import is_channels_last

MAX_READS = 10_000
"""A line that reads more numbers than this probably waits for one that is not zero."""
_CONVOLUTIONS = (torch.ops.aten.convolution.default, torch.ops.aten.cudnn_convolution.default)


class _ThreadState(threading.local):
    is_simulated = False
    is_in_function = False
    """Whether a torch function runs. Python code within it, as of a tensor subclass, is not redirected."""
    target = ""
    """The device that the running torch function names: `GPU`, `PLACEHOLDER` or neither."""


class SimulatedGpu(MetaDevice):
    """Runs operators on the device, and with the memory layout, that they would have on a machine with one GPU.

    Attributes:
        card: The GPU that the program sees.
        assume: Records a kind of assumption at the running line.
        invented: What a script gets where it reads values.
    """

    fuses_rms_norm = True

    def __init__(
        self,
        card: Gpu,
        answers: Answers | None = None,
        results: dict[Hashable, Any] | None = None,
        *,
        is_script: bool = False,
    ) -> None:
        """Where a module reads values, it gets the `answers`, or else NeedsValues is raised."""
        super().__init__(answers, results)
        self.card = card
        self.assume: Callable[[str], None] = lambda kind: None
        self.invented = InventedValues()
        self._truths = OrdinaryTruths()
        self.autocast = Autocast(self.holds)
        self.thread = _ThreadState()
        self._is_script = is_script
        self._has_placeholders = False
        self._placeholders: Any = weakref.WeakSet()
        """The storages that the program itself put on the meta device, as offloading does."""
        self._hollow: Any = weakref.WeakSet()
        """The host's storages that were not computed. Their memory is never touched, and so never really allocated."""

    def holds(self, tensor: Tensor) -> bool:
        """Return whether a tensor stands for one on the GPU. A function's network cannot be copied, and stays real."""
        if tensor.is_meta:
            return not self._has_placeholders or not self._is_placeholder(tensor)
        return not self._is_script and isinstance(tensor, nn.Parameter)

    def _is_placeholder(self, tensor: Tensor) -> bool:
        with torch._C.DisableTorchFunction():
            return storage_of(tensor) in self._placeholders

    def device_of(self, tensor: Tensor) -> str:
        """Return the device of a tensor in the trace."""
        if self.holds(tensor):
            return GPU
        return PLACEHOLDER if tensor.is_meta else CPU

    def keep_values(self, twin: Tensor, tensor: Tensor) -> Tensor:
        """Give a meta tensor the values of a small tensor, and return it."""
        if not tensor.is_meta and tensor.numel() <= MAX_ELEMENTS:
            self._known.remember(twin, tensor.detach().cpu())
        return twin

    @contextlib.contextmanager
    def targeting(self, target: str) -> Iterator[None]:
        """Say which device the torch function of a block names."""
        self.thread.target = target
        try:
            yield
        finally:
            self.thread.target = ""

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the result of one operator. For a script, raises UserError if that needs values."""
        try:
            result = self._execute(func, args, kwargs)
        except NeedsValues as error:
            if not self._is_script:
                raise
            raise UserError(f"it cannot be forecast, because {error}; measure it on a GPU instead") from error
        if self._is_script and not is_view(func):
            self._truths.follow(func, args, result)
        return result

    def _execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        operands = tensors_in((*args, *kwargs.values()))
        if func.namespace == "c10d":
            return self._execute_collective(func, args, kwargs, operands)
        target = self.thread.target
        if target == PLACEHOLDER or (not target and operands and operands[0].is_meta and not self.holds(operands[0])):
            return self._execute_placeholder(func, args, kwargs)
        device = kwargs.get("device")
        if not (any(map(self.holds, operands)) if device is None else device.type == "meta"):
            return self._execute_on_host(func, args, kwargs, operands)
        if any(self._lacks_values(x) for x in operands if not x.is_meta):
            return self._execute_unknown(func, args, kwargs)
        result = super().execute(func, args, kwargs)
        if func in _CONVOLUTIONS and any(is_channels_last(x.shape, x.stride()) for x in args[:2]):
            return result.new_empty(result.movedim(1, -1).shape).movedim(-1, 1)
        return result

    def _execute_collective(self, func: Any, args: Any, kwargs: Mapping[str, Any], operands: Sequence[Tensor]) -> Any:
        """Run an operator of `torch.distributed` on twins on the CPU, so that it completes and known values arrive."""
        if any(self._known.of(tensor) is None for tensor in operands):
            for target in tensors_in(args[:1]):
                self.forget(target)
        originals = {}

        def to_twin(tensor: Tensor) -> Tensor:
            twin = self.with_values(tensor)
            if twin.is_meta:
                twin = torch.empty_like(tensor, device="cpu")
            originals[twin.data_ptr()] = tensor
            return twin

        result = func(*tree_map_only(Tensor, to_twin, args), **kwargs)
        return tree_map_only(Tensor, lambda twin: originals.get(twin.data_ptr(), twin), result)

    def _execute_placeholder(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        if kwargs.get("device") is not None and kwargs["device"].type != "meta":
            return func(*args, **kwargs)
        result = self._execute_without_values(func, args, kwargs)
        if not is_view(func):
            self._has_placeholders = True
            self._placeholders.update(lasting_storage(x) for x in tensors_in([result]) if x.is_meta)
        return result

    def _lacks_values(self, tensor: Tensor) -> bool:
        """Return whether a tensor has no values. A script's large tensors on the host are not computed either."""
        if self._is_script and tensor.is_floating_point() and tensor.numel() > LARGE:
            return True
        return self._was_not_computed(tensor)

    def _was_not_computed(self, tensor: Tensor) -> bool:
        if tensor.is_meta:
            return self._known.of(tensor) is None
        with torch._C.DisableTorchFunction():
            return storage_of(tensor) in self._hollow

    def _execute_on_host(self, func: Any, args: Any, kwargs: Mapping[str, Any], operands: Sequence[Tensor]) -> Any:
        if is_view(func):
            return func(*args, **kwargs)
        if any(map(self._lacks_values, operands)):
            result = self._execute_unknown(func, args, kwargs)
        else:
            result = super().execute(func, args, kwargs)
        return tree_map_only(Tensor, self._on_host, result)

    def _on_host(self, tensor: Tensor) -> Tensor:
        if not tensor.is_meta:
            return tensor
        tensor = torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device="cpu")
        self._hollow.add(lasting_storage(tensor))
        if tensor.numel() <= LARGE:
            fill_with_zeros(tensor)
        return tensor

    def forget(self, tensor: Tensor) -> None:
        """Note that unknown values were written into a tensor."""
        super().forget(tensor)
        self._truths.set(tensor, None)
        if not tensor.is_meta:
            self._hollow.add(lasting_storage(tensor))

    def _answer(self, func: Any, tensor: Tensor) -> bool | float:
        if not self._is_script:
            return super()._answer(func, tensor)
        is_condition = func is not READS_A_VALUE[0] or tensor.dtype == torch.bool
        line = running_line()
        self._reads[line] += 1
        if self._reads[line] > MAX_READS or not (is_condition or tensor.is_floating_point()):
            raise needs_values("reads the value of a tensor")
        if is_condition and (answer := self._answer_of_condition(func, tensor)) is not None:
            return answer
        self.assume(ZERO_NUMBER)
        number = self.invented.number()
        return bool(number) if is_condition else number

    def _answer_of_condition(self, func: Any, tensor: Tensor) -> bool | None:
        """Return the value of a condition on ordinary frames, which pass every check, or None if it depends on them."""
        if (answer := answer_that_passes()) is not None:
            return answer
        return False if func is torch.ops.aten.equal.default else self._truths.of(tensor)

    def read(self, tensor: Tensor) -> None:
        """Fill a script's tensor on the host if it was not computed. For a module, raises NeedsValues then."""
        if not self._was_not_computed(tensor):
            return
        if not self._is_script:
            raise needs_values("reads the values of a tensor")
        if not tensor.is_meta:
            self.assume(ZERO_NUMBER if holds_numbers(tensor) else ZERO_FRAMES)
            with torch.inference_mode():
                self.invented.fill(tensor)

    def check_external(self, module: nn.Module) -> None:
        """Raise NeedsValues, because the kernels of such a module are unknown."""
        raise NeedsValues(f"its {type(module).__name__} computes outside PyTorch")

    def attention_backends(
        self, query: Tensor, key: Tensor, value: Tensor, attn_mask: Tensor | None = None, *args: Any, **kwargs: Any
    ) -> list[str]:
        """Return the backends of CUDA that take these arguments on some GPU, and that torch's switches allow."""
        if not _has_fusable_layout(query, key, value, attn_mask, bool(kwargs.get("enable_gqa"))):
            return [MATH]
        switches: Any = torch.backends.cuda
        suits_flash = query.element_size() == 2 and attn_mask is None and query.shape[-1] == value.shape[-1] <= 256
        is_aligned = all(x.shape[-1] * x.element_size() % 16 == 0 for x in (query, key, value))
        backends = {
            FLASH: suits_flash and (switches.flash_sdp_enabled() or getattr(switches, "cudnn_sdp_enabled", bool)()),
            EFFICIENT: is_aligned and not _is_grouped(query, key) and switches.mem_efficient_sdp_enabled(),
            MATH: switches.math_sdp_enabled(),
        }
        return list(filter(backends.get, backends))


def _is_grouped(query: Tensor, key: Tensor) -> bool:
    """Return whether several query heads share a key head in a way that only FlashAttention takes."""
    return query.shape[:-2] != key.shape[:-2] and not (query.ndim == 4 and fuses_attention_of_shared_heads())


def _has_fusable_layout(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, enable_gqa: bool) -> bool:
    """Return whether the arguments of attention have the shapes and strides that every fused kernel needs."""
    ranks = (3, 4) if fuses_attention_of_three_axes() else (4,)
    if query.ndim not in ranks or query.dtype == torch.float64:
        return False
    if any(tensor is not None and tensor.stride(-1) != 1 for tensor in (query, key, value, mask)):
        return False
    if key.shape[:-2] != value.shape[:-2] or query.shape[:-3] != key.shape[:-3]:
        return False
    return enable_gqa or not _is_grouped(query, key)
