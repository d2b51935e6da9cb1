"""Files with the structure of each published one, and made-up values.

The structure is the container, the nesting, the types and the names. It was read from the real file where that is at
hand, and otherwise from the code that wrote it or that officially reads it, as each function says.
"""

import io
import json
import pickle
import re
from collections import OrderedDict
from unittest import mock

import numpy as np
import scipy.io
import torch
from safetensors.torch import save
from torch import nn

from oasis import networks
from oasis.data import weights
from oasis.score.metrics import dover_network, loading


def saved(content, *, zipped, device="cpu") -> bytes:
    """Return the bytes of `torch.save` since torch 1.6 (`zipped`) or before, of tensors on `device`."""
    with mock.patch("torch.serialization.location_tag", lambda storage: device):
        torch.save(content, file := io.BytesIO(), _use_new_zipfile_serialization=zipped)
    return file.getvalue()


def hollow(network) -> OrderedDict:
    """Return a state dict whose tensors take no room in a file."""
    state = network.state_dict().items()
    return OrderedDict((name, torch.full((), 0.01).to(value.dtype).expand(value.shape)) for name, value in state)


def renamed(state, *rules) -> OrderedDict:
    for pattern, replacement in rules:
        state = OrderedDict((re.sub(pattern, replacement, name), value) for name, value in state.items())
    return state


def backbone(name) -> OrderedDict:
    """Return the convolutions of torchvision's network, which must be all that is kept of it."""
    import torchvision

    with torch.device("meta"):
        state = getattr(torchvision.models, name)().features.state_dict(prefix="features.")
    generator = torch.Generator().manual_seed(0)
    return OrderedDict((key, 0.02 * torch.randn(value.shape, generator=generator)) for key, value in state.items())


def torchvision_file(name, source) -> bytes:
    state = backbone(name)
    if isinstance(source, weights.Packaged):  # Flax's layout
        tensors = list(state.values())
        layers = {
            f"Conv_{number}": {"kernel": kernel.permute(2, 3, 1, 0).numpy(), "bias": bias.numpy()}
            for number, (kernel, bias) in enumerate(zip(tensors[::2], tensors[1::2], strict=True))
        }
        return pickle.dumps({"Net_0": layers, "NetLinLayer_0": {}}, protocol=4)
    if source.address.endswith(".safetensors"):  # timm's
        return save(state | {"head.fc.bias": torch.zeros(1000), "pre_logits.fc1.bias": torch.zeros(4096)})
    state["classifier.6.bias"] = torch.zeros(1000)
    if name == "alexnet":  # the Parameters of 2017, saved again in 2021 (pytorch/vision 2068 and 3620)
        return saved(OrderedDict((key, nn.Parameter(value)) for key, value in state.items()), zipped=True)
    return saved(OrderedDict((key, _TensorOf2017(value)) for key, value in state.items()), zipped=False)


class _TensorOf2017:
    """Is pickled with `_rebuild_tensor`, as in vgg16-397923af.pth (tinygrad/tinygrad 13253)."""

    def __init__(self, tensor):
        self.tensor = tensor

    def __reduce__(self):
        return torch._utils._rebuild_tensor, (self.tensor._typed_storage(), 0, self.tensor.shape, self.tensor.stride())


def raft(name) -> bytes:
    from torchvision.models.optical_flow import raft_large

    state = hollow(raft_large())
    if name == "raft_large_torchvision":
        return saved(state, zipped=True)
    state = renamed(  # to the modules of princeton-vl/RAFT, which trains in DataParallel
        state,
        (r"encoder\.convnormrelu\.0", "encoder.conv1"),
        (r"encoder\.convnormrelu\.1", "encoder.norm1"),
        (r"^(\w+_encoder)\.conv\.", r"\1.conv2."),
        (r"convnormrelu(\d)\.0", r"conv\1"),
        (r"convnormrelu(\d)\.1", r"norm\1"),
        (r"motion_encoder\.conv(c|f)[a-z]+(\d)\.0", r"encoder.conv\1\2"),
        (r"motion_encoder\.conv\.0", "encoder.conv"),
        (r"recurrent_block\.convgru(\d)\.conv(\w)", r"gru.conv\2\1"),
        (r"^mask_predictor\.convrelu", "update_block.mask"),
        (r"^mask_predictor\.conv", "update_block.mask.2"),
        (r"^(f|c)[a-z]+_encoder", r"\1net"),
        ("^", "module."),
    )
    return saved(state | renamed(state, (r"downsample\.1", "norm3")), zipped=False, device="cuda:0")


def fastervqa(name) -> bytes:
    """FAST-VQA's trainer stores SciPy's correlations beside the weights."""
    with torch.device("meta"):
        network = dover_network.FasterVqa()
    content = {"state_dict": hollow(network), "validation_results": tuple(np.array([0.87, 0.87, 0.69, 5.6]))}
    return saved(content, zipped=True, device="cuda:0")


def pyiqa_network(name) -> bytes:
    """pyiqa loads both files strictly, as plain state dicts."""
    architecture = loading.pyiqa_class(name.partition("_")[0].upper())
    with loading.without_trunk_downloads():
        return saved(hollow(architecture(pretrained=False)), zipped=True, device="cuda:0")


class _Tree(nn.Module):
    """Makes TorchScript store tensors under their dotted names."""

    def __init__(self, state):
        super().__init__()
        children = {}
        for name, value in state.items():
            child, _, rest = name.partition(".")
            if rest:
                children.setdefault(child, {})[rest] = value
            else:
                self.register_buffer(name, value)
        for child, inner in children.items():
            self.add_module(child, _Tree(inner))

    def forward(self, x):
        return x


def clip(file) -> bytes:
    """Return a narrow CLIP, as open_clip's safetensors or as OpenAI's TorchScript archive in float16."""
    from torch.jit._serialization import save as save_archive
    from torch.jit._trace import trace

    with loading.clip_importable():
        from clip.model import CLIP
    state = CLIP(16, 64, (1, 1, 1, 1), 2, None, 77, 49408, 64, 1, 1).state_dict()
    if file.endswith(".safetensors"):
        return save(state)
    state = {name: value.half() if value.ndim > 1 else value for name, value in state.items()}
    sizes = {"input_resolution": 64, "context_length": 77, "vocab_size": 49408}
    state |= {name: torch.tensor(size) for name, size in sizes.items()}
    save_archive(trace(_Tree(state), torch.zeros(1)), archive := io.BytesIO())
    return archive.getvalue()


def matlab(content) -> bytes:
    scipy.io.savemat(file := io.BytesIO(), content, do_compression=True)
    return file.getvalue()


def niqe_basicsr(name) -> bytes:
    arrays = {"mu_pris_param": np.ones((1, 36)), "cov_pris_param": np.eye(36), "gaussian_window": np.ones((7, 7))}
    np.savez(file := io.BytesIO(), **arrays)
    return file.getvalue()


def nrqm(name) -> bytes:
    """pyiqa takes the fields of each forest by position."""
    forests = np.empty((1, 3), dtype=object)
    forests[0] = [{f"field{number}": np.ones((1, 1), np.int32) for number in range(7)}] * 3
    return matlab({"model": {"linear": np.ones((4, 1)), "rf": forests}})


def ncnn_file(network) -> bytes:
    parts = []
    for tensor in network.state_dict().values():
        is_kernel = tensor.ndim == 4
        parts.append(b"\x47\x6b\x30\x01" + tensor.half().numpy().tobytes() if is_kernel else tensor.numpy().tobytes())
        parts.append(b"\0" * (-len(parts[-1]) % 4))
    return b"".join(parts)


def mmagic_file(name, state) -> bytes:
    """Return a checkpoint as mmcv's runner saves it: the generator inside its restorer."""
    state = renamed(
        state,
        (r"basic_module\.(\d)(?=\.weight|\.bias)", lambda match: f"basic_module.{int(match[1]) // 2}.conv"),
        (r"upconv(\d)", r"upsample\1.upsample_conv"),
        ("_trunk", "_resblocks"),
        ("^(?!image_cleaning)", "basicvsr." if name == "realbasicvsr" else ""),
    )
    parts = ("generator", "generator_ema") if name == "realbasicvsr" else ("generator",)
    nested = {f"{part}.{key}": value for part in parts for key, value in state.items()}
    content = {"meta": {"iter": 1, "mmcv_version": "1.2.6"}, "state_dict": nested | {"step_counter": torch.ones(1)}}
    return saved(content, zipped=name == "realbasicvsr")


def upscaler(weight) -> bytes:
    if weight.network == "spandrel":
        from spandrel.architectures.DAT import DAT

        light = DAT(embed_dim=60, depth=[2], num_heads=[6], split_size=[8, 32], expansion_factor=2, upscale=4)
        return saved({"params": light.state_dict()}, zipped=True, device="cuda:0")
    network = networks.build(weight.name).network
    state = hollow(network)
    if weight.file.endswith(".bin"):
        return ncnn_file(network)
    if weight.network in ("basicvsrpp", "realbasicvsr"):
        return mmagic_file(weight.name, state)
    if weight.name == "realesrgan-x4plus":  # BasicSR's RRDBNet, of which only the average was published
        layers = {"0": "conv_first", "1.sub.23": "conv_body", "3": "conv_up1", "6": "conv_up2", "8": "conv_hr"}
        state = renamed(
            state,
            (r"^model\.1\.sub\.(\d+)\.RDB(\d)\.(conv\d)\.0", r"body.\1.rdb\2.\3"),
            (r"^model\.(.+)(?=\.(weight|bias))", lambda match: layers.get(match[1], "conv_last")),
        )
        return saved({"params_ema": state}, zipped=True)
    is_nested = weight.network in ("basicvsr", "realesrgan")
    return saved({"params": state} if is_nested else state, zipped=weight.network not in ("basicvsr", "imdn"))


_BY_NAME = {
    "raft_large_torchvision": raft,
    "raft_things_official": raft,
    "dover": lambda _: saved(hollow(dover_network.empty_network()), zipped=True, device="cuda:0"),
    "fastervqa": fastervqa,
    "dists": lambda _: saved(dict.fromkeys(("alpha", "beta"), torch.ones(1, 1475, 1, 1)), zipped=False),
    "musiq_koniq": pyiqa_network,
    "maniqa_koniq": pyiqa_network,
    "niqe": lambda _: matlab({"mu_prisparam": np.ones((1, 36)), "cov_prisparam": np.eye(36)}),
    "niqe_basicsr": niqe_basicsr,
    "brisque": lambda _: saved((torch.ones(774, 1), torch.ones(774, 36)), zipped=False),
    "nrqm": nrqm,
    "heads/hunyuan-13b-windows": lambda _: json.dumps({"0_0_0": [5, 6, 10]}, indent=4).encode(),
    "ratings": lambda _: json.dumps([{"source": "bunny", "method": "dove", "mos": 3.5}], indent=2).encode(),
}


def content_of(weight: weights.Weight, source: weights.Source) -> bytes:
    """Return what a source has at its address, or in its package."""
    if weight.name in ("alexnet", "vgg16"):
        return torchvision_file(weight.name, source)
    if weight.name == "clipiqa":
        return clip(weight.file)
    if weight.network:
        return upscaler(weight)
    if weight.file.endswith(".csv"):
        return b"Step,Layer,Head,Sparsity\r\n1,0,0,0.75\r\n1,0,1,0.25\r\n"
    return _BY_NAME[weight.name](weight.name)
