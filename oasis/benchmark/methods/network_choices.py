"""The networks that OASIS loads without user code: OASIS, published networks, and weight files."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from oasis import networks
from oasis.benchmark.methods.protocol import diffusion_dtype
from oasis.benchmark.methods.routing_notes import routed_title
from oasis.data import weights
from oasis.data.cards.methods import MethodCard
from oasis.heads.loaded_routing import route_loaded
from oasis.model import spandrel
from oasis.model.configs import MODELS
from oasis.model.loading import NO_ROUTING, select_routing
from oasis.networks import loader
from oasis.networks.loader import LoadedModel
from oasis.networks.loading.sources import DIFFUSERS_PREFIX, kind_of
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.upscaler import Network
from oasis.routing import RoutingTable
from oasis.routing.rules import DEFAULT_BUDGET

OASIS_MODELS = {
    "tiny": ("oasis-tiny-dense", "OASIS tiny"),
    "tiny-routed": ("oasis-tiny-trained-routed", "OASIS tiny (routed 45%)"),
}
"""Row name and title of each built-in OASIS model."""
RECOMMENDED = ("realesr-general-x4v3",)
"""Small networks that the benchmark downloads with --fetch."""
TITLES = {
    networks.BICUBIC: "Bicubic",
    "animesr-v2": "AnimeSR v2",
    "basicvsr-reds4": "BasicVSR (REDS)",
    "basicvsr-vimeo90k-bi": "BasicVSR (Vimeo-90K BI)",
    "basicvsr-vimeo90k-bd": "BasicVSR (Vimeo-90K BD)",
    "basicvsrpp": "BasicVSR++",
    "dat-light": "DAT-light",
    "imdn": "IMDN",
    "realbasicvsr": "RealBasicVSR",
    "realesrgan-x4plus": "Real-ESRGAN",
    "realesr-general-x4v3": "Real-ESRGAN compact",
    "realesr-animevideov3": "Real-ESRGAN anime video",
    "rlfn": "RLFN",
    "span-48": "SPAN-48",
    "span-52": "SPAN-52",
}
"""The titles of published networks in tables and plots. Their cards say which checkpoint each is."""
PUBLICATIONS = {
    "animesr": ("NeurIPS 2022", "https://arxiv.org/abs/2206.07038"),
    "basicvsrpp": ("CVPR 2022", "https://arxiv.org/abs/2104.13371"),
    "realbasicvsr": ("CVPR 2022", "https://arxiv.org/abs/2111.12704"),
    "basicvsr": ("CVPR 2021", "https://arxiv.org/abs/2012.02181"),
    "dat": ("ICCV 2023", "https://arxiv.org/abs/2308.03364"),
    "imdn": ("ACM MM 2019", "https://arxiv.org/abs/1909.11856"),
    "realesr": ("ICCV Workshops 2021", "https://github.com/xinntao/Real-ESRGAN"),
    "rlfn": ("CVPR Workshops 2022", "https://arxiv.org/abs/2205.07514"),
    "span": ("CVPR Workshops 2024", "https://arxiv.org/abs/2311.12770"),
}
"""Venue and URL by prefix of the network's name."""


@dataclass(frozen=True, kw_only=True)
class NetworkChoice:
    """A network that OASIS loads itself: its row name, title, and `--model` and `--routing` for `oasis upscale`."""

    name: str
    title: str
    model: str
    routing: loader.Routing | None = None

    @property
    def ours(self) -> bool:
        """Whether it is an OASIS model."""
        return kind_of(self.model) == "oasis"

    @property
    def is_path(self) -> bool:
        """Whether the model is given as a file or folder rather than by name."""
        return self.model not in (*networks.NAMES, *MODELS)

    @property
    def table(self) -> RoutingTable | None:
        """The routing table, or None for a dense model."""
        return select_routing(self.model, self.routing)

    def load(self, device: str, dtype: str | None = None) -> LoadedModel:
        """Load the network on a device. Raises `MissingWeights` if its weights were not downloaded."""
        if dtype is None and kind_of(self.model) in ("oasis", "diffusers"):
            dtype = diffusion_dtype(device)
        if self.ours:
            return loader.load(self.model, device=device, dtype=dtype, routing=self.table or NO_ROUTING)
        loaded = loader.load(self.model, device=device, dtype=dtype)
        return route_loaded(loaded, table) if (table := self.table) else loaded

    def card(self, loaded: LoadedModel) -> MethodCard:
        """Return its card."""
        published = "" if self.is_path else self.model  # a file's name says nothing about its origin
        matches = (publication for start, publication in PUBLICATIONS.items() if published.startswith(start))
        venue, link = next(matches, ("", ""))
        return MethodCard(
            name=self.name,
            title=self.title,
            venue=venue,
            link=link,
            parameters=0 if self.model == networks.BICUBIC else count_parameters(loaded.model),
            kind=self._kind(),
            ran_by="oasis bench",
            note=self._note(loaded),
        )

    def _kind(self) -> Literal["classic", "ours", "published", "own"]:
        if self.model == networks.BICUBIC:
            return "classic"
        if self.ours:
            return "ours"
        return "own" if self.is_path else "published"

    def _note(self, loaded: LoadedModel) -> str:
        if self.model == networks.BICUBIC:
            return "Bicubic interpolation with a = -0.5, as in MATLAB and Pillow."
        if not self.is_path and (known := weights.WEIGHTS.get(self.model)):
            return known.what
        if self.ours and not loaded.trained:
            return "UNTRAINED WEIGHTS."
        return (
            "A demonstration model that does not compete with published methods." if self.model in OASIS_MODELS else ""
        )


def count_parameters(network: Network) -> int:
    """Return the number of parameters, including the buffers of an OASIS model, which are fitted in closed form."""
    tensors = network.state_dict().values() if capabilities_of(network).is_oasis else network.parameters()
    return sum(tensor.numel() for tensor in tensors)


def default_networks(*, will_download: bool) -> list[str]:
    """Return bicubic, OASIS, and the downloaded networks that are fast enough and suit real-world video."""
    expected = RECOMMENDED if will_download else ()
    present = [name for name in networks.NAMES[1:] if name in expected or weights.weights_state(name) == "here"]
    suitable = (
        name for name in present if not any(word in weights.WEIGHTS[name].what for word in ("animated", "slow"))
    )
    return [networks.BICUBIC, "oasis", *suitable]


def choose_networks(name: str, model: str, heads: Path) -> list[NetworkChoice]:
    """Return the networks that a name stands for, for which `is_known` holds.

    Args:
        name: The name or the path.
        model: The model that "oasis" stands for, dense and routed.
        heads: The folder of its head profile, whose routing is used if the model has none of its own.
    """
    return _oasis_methods(model, heads) if name == "oasis" else [_method_by_name(name)]


def _oasis_methods(model: str, heads: Path) -> list[NetworkChoice]:
    """Return the dense and routed variants of an OASIS model. The routing is its own, or else the profiled one."""
    if model == "tiny":
        return [NetworkChoice(name=name, title=title, model=source) for source, (name, title) in OASIS_MODELS.items()]
    name, stored = Path(model).resolve().name, Path(model) / "routing.json"
    routing = stored if stored.exists() else heads / "routing.json"
    dense = NetworkChoice(name=f"{name}-dense", title=routed_title(name, None), model=model, routing=NO_ROUTING)
    title = f"{name} (routed {DEFAULT_BUDGET:.0%})"
    if stored.exists():
        title = routed_title(name, RoutingTable.load(stored))
    return [dense, NetworkChoice(name=f"{name}-routed", title=title, model=model, routing=routing)]


def is_known(name: str) -> bool:
    """Return whether `choose_networks` accepts a name: a known network, or the folder or file of a model."""
    path = Path(name)
    if name in ("oasis", *OASIS_MODELS, *networks.NAMES, *MODELS) or name.startswith(DIFFUSERS_PREFIX):
        return True
    if os.path.isfile(path):
        return path.suffix in spandrel.SUFFIXES or networks.is_onnx(path)
    return any(os.path.exists(path / entry) for entry in ("model.safetensors", "transformer", "reduced.json"))


def _method_by_name(name: str) -> NetworkChoice:
    if name in OASIS_MODELS:
        return NetworkChoice(name=OASIS_MODELS[name][0], title=OASIS_MODELS[name][1], model=name)
    if name in networks.NAMES:
        return NetworkChoice(name=name, title=TITLES.get(name, name), model=name)
    path = Path(name.removeprefix(DIFFUSERS_PREFIX))
    builtin_rows = [*networks.NAMES, *(row for row, _ in OASIS_MODELS.values())]
    is_namesake = name not in MODELS and path.stem.casefold() in builtin_rows
    title = f"{path.stem}-custom" if is_namesake else path.stem  # never the row of a published network
    return NetworkChoice(name=title, title=title, model=str(path) if path.is_dir() and name not in MODELS else name)
