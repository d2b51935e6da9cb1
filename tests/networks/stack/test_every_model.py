"""Every kind of model passes the same tests under every wrapper that it allows."""

import functools
import itertools
import warnings
import weakref

import pytest
import torch
import torch.nn.functional as F
from mini_models import network
from torch import nn

import oasis
from oasis.data import builtin
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.errors import UserError
from oasis.model.tiling import Tiling
from oasis.networks.base import Recurrent, SingleImage
from oasis.networks.key_frames import use_key_frames
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.loaded import LoadedModel
from oasis.networks.stack.build import build_stack, upscale_frames
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.stack.interface import numbered
from oasis.upscaling import job
from oasis.upscaling.memory import requirements
from oasis.upscaling.planning import UpscaleOptions, upscale_file

HEIGHT, WIDTH, CUT = 24, 32, 11
KEYS = KeyFrameSettings(tolerance=30)


def enlarge(frames):
    return F.interpolate(frames, scale_factor=2, mode="bicubic")


class Image(nn.Module):
    def forward(self, image):
        return enlarge(image + 0.3 * (image - F.avg_pool2d(image, 3, 1, 1, count_include_pad=False)))


class Window(nn.Module):
    def forward(self, frames):
        return enlarge(frames[:, 1] + 0.1 * (frames[:, 0] - frames[:, 2]))


class Cell(nn.Module):
    def forward(self, frame, state=None):
        state = frame if state is None else torch.lerp(frame, state, 0.2)
        return enlarge(state), state


class Stateful(nn.Module):
    state = None

    def forward(self, frame):
        output, self.state = Cell()(frame, self.state)
        return output


class Resumable(nn.Module):
    stored_channels = 0

    def features_ahead(self, frames):
        return iter(frames)

    def upscale_forward(self, frames, ahead, past=None):
        for frame, _ in zip(frames, ahead, strict=True):
            output, state = Cell()(frame, past and past[1])
            past = frame, state
            yield output, state


class Clip(nn.Module):
    def forward(self, clip):
        return enlarge(torch.lerp(clip, torch.cat([clip[1:], clip[-1:]]), 0.05))


def from_onnx(folder):
    options = {"dynamo": False, "input_names": ["input"], "dynamic_axes": {"input": {2: "h", 3: "w"}}}
    with warnings.catch_warnings(action="ignore"):
        torch.onnx.export(Image(), (torch.rand(1, 3, 20, 24),), folder / "net.onnx", **options)
    return load(folder / "net.onnx")


def load(model, **convention):
    return oasis.load_model(model, value_range="0..1", **convention).model


KINDS = {
    "single image": ("none", lambda _: SingleImage("image", 2, Image())),
    "user's image": ("none", lambda _: load(Image(), layout="bchw")),
    "onnx": ("none", from_onnx),
    "window": ("window", lambda _: load(Window(), layout="btchw", window=3)),
    "recurrent": ("recurrent", lambda _: Recurrent("recurrent", 2, Resumable())),
    "cell": ("recurrent", lambda _: load(Cell(), cell="frame,state")),
    "stateful": ("recurrent", lambda _: load(Stateful(), layout="bchw", stateful=True)),
    "whole clip": ("clip", lambda _: load(Clip(), layout="tchw")),
    "oasis": ("clip", lambda _: network().requires_grad_(False)),
}


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    return functools.cache(lambda kind: KINDS[kind][1](tmp_path_factory.mktemp("model")))


@functools.cache
def clip(length=20):
    """A pan, a cut to another one, and then a still scene in which a dot appears."""

    def pan(name, frames):
        scene = frames_to_tensor(builtin.render_clip(name, frames=1, height=256, width=256, degraded=False).hr)[0]
        crops = torch.stack([scene[:, 90:186, t : t + 128] for t in range(frames)]).float()
        return F.interpolate(crops, (HEIGHT, WIDTH), mode="bilinear", antialias=True).round().byte()

    frames = torch.cat([pan("china-pan", CUT), pan("coffee-turn", length - CUT)])
    frames[-3:] = frames[-3].clone()
    frames[-1, :, 1, 1] ^= 128
    return frames


@torch.no_grad()
def plain(model, frames):
    """The specification: one call of the module on a clip."""
    return model(to_network(frames).transpose(0, 1)[None])[0].transpose(0, 1)


def by_parts(model, frames, dim, sizes):
    return torch.cat([plain(model, part) for part in frames.split(sizes, dim)], dim)


def faded(model, frames, dim, size, overlap):
    """Upscale overlapping parts, and fade linearly from each to the next."""
    if dim == 0 and capabilities_of(model).gives_single_frames:
        return plain(model, frames)
    starts = range(0, frames.shape[dim] - overlap, size - overlap)
    parts = [frames.narrow(dim, start, min(size, frames.shape[dim] - start)) for start in starts]
    result, *others = (plain(model, part).movedim(dim, -1) for part in parts)
    shared = overlap * (model.scale if dim else 1)
    for part in others:
        seam = torch.lerp(result[..., -shared:], part[..., :shared], torch.arange(1, shared + 1) / (shared + 1))
        result = torch.cat([result[..., :-shared], seam, part[..., shared:]], -1)
    return result.movedim(-1, dim)


def tiling(frames=99, width=WIDTH):
    return Tiling(frames=frames, height=HEIGHT, width=width, overlap_frames=2, overlap=4)


WRAPPERS = {  # the tiling, the options, and what they must give
    "none": (None, {}, plain),
    "tiles": (tiling(width=18), {}, functools.partial(faded, dim=3, size=18, overlap=4)),
    "chunks": (tiling(frames=7), {}, functools.partial(faded, dim=0, size=7, overlap=2)),
    "cuts": (tiling(), {"find_cuts": True}, functools.partial(by_parts, dim=0, sizes=[CUT, 20 - CUT])),
    "restarts": (tiling(), {"restarts": True}, plain),
    "key frames": (tiling(), {"key_frames": KEYS}, None),
}


def stack(model, wrapper):
    tiles, options, _ = WRAPPERS[wrapper]
    return build_stack(model, tiles, **{"find_cuts": False, "restarts": False} | options)


def pixels(outputs):
    return torch.stack([output.pixels for output in outputs])


@pytest.mark.parametrize("kind", KINDS)
def test_the_loader_declares_what_a_model_can_do(kind, models):
    capabilities = capabilities_of(models(kind))
    assert capabilities.context == KINDS[kind][0] and capabilities.scale == (4 if kind == "oasis" else 2)
    assert capabilities.may_drift == (kind in ("recurrent", "cell", "stateful"))
    assert capabilities.is_resumable == (kind == "recurrent") and capabilities.is_oasis == (kind == "oasis")
    assert capabilities.window == ((1, 1) if kind == "window" else (0, 0))


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", [name for name in WRAPPERS if WRAPPERS[name][2]])
@pytest.mark.parametrize("kind", KINDS)
def test_a_wrapper_gives_what_its_specification_gives(kind, wrapper, models):
    model, frames = models(kind), clip()
    outputs = list(stack(model, wrapper)(numbered(frames)))
    assert [output.source.number for output in outputs] == list(range(len(frames)))
    torch.testing.assert_close(pixels(outputs), WRAPPERS[wrapper][2](model, frames), atol=1e-5, rtol=0)
    skips = KINDS[kind][0] == "none" and wrapper != "none"
    assert [output.made for output in outputs] == ["computed"] * 18 + ["repeated" if skips else "computed", "computed"]
    assert (outputs[-1].computed < 0.5) == (skips and wrapper != "tiles")


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "oasis"])  # whose random weights give noise
def test_key_frames_are_those_of_the_network_and_the_others_are_close(kind, models):
    model, frames = models(kind), clip()[:CUT]
    outputs, expected = list(stack(model, "key frames")(numbered(frames))), plain(model, frames).clamp(-1, 1)
    keys = [output.source.number for output in outputs if output.made == "computed"]
    assert {0, CUT - 1} <= set(keys) and sum(output.made == "transferred" for output in outputs) >= 6
    of_keys = expected[keys] if capabilities_of(model).gives_single_frames else plain(model, frames[keys]).clamp(-1, 1)
    torch.testing.assert_close(pixels(outputs)[keys], of_keys, atol=1e-5, rtol=0)
    assert (pixels(outputs) - expected).square().mean().sqrt() < 0.04


@pytest.mark.slow
@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.sampled(3)
def test_calls_of_one_stack_may_overlap(kind, wrapper, models):
    stream, videos = stack(models(kind), wrapper), (clip()[-17:], clip()[:5].flip(3))
    if (kind, wrapper) == ("stateful", "none"):
        first = stream(numbered(videos[0]))
        start = next(first)
        with pytest.raises(UserError, match="another clip"):
            next(stream(numbered(videos[1])))
        with pytest.raises(UserError, match="another clip"):
            plain(models(kind), videos[1])
        outputs = pixels([start, *first])
        next(stream(numbered(videos[1])))  # an abandoned call frees the model, too
        assert torch.equal(outputs, plain(models(kind), videos[0]))
        return
    in_turns = zip(*itertools.zip_longest(*(stream(numbered(frames)) for frames in videos)), strict=True)
    for outputs, frames in zip(list(in_turns), videos, strict=True):
        assert torch.equal(pixels(filter(None, outputs)), pixels(stream(numbered(frames))))
    assert list(stream([])) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "key_frames"), [(kind, None) for kind in KINDS if KINDS[kind][0] != "clip"] + [("window", KEYS)]
)
def test_without_a_tiling_only_a_few_frames_are_held(kind, key_frames, models):
    inputs = weakref.WeakSet()
    outputs = weakref.WeakSet()

    def frames():
        for number in range(90):
            inputs.add(frame := to_network(clip()[number % CUT]))
            yield frame

    for output in build_stack(models(kind), None, restarts=False, key_frames=key_frames)(numbered(frames())):
        outputs.add(output.pixels)
        assert len(inputs) <= (75 if key_frames else 7) and len(outputs) <= 3
        assert torch.is_grad_enabled()
    assert output.source.number == 89


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", KINDS)
def test_required_memory_grows_only_with_a_whole_clip(kind, models):
    short, long = (requirements(models(kind), None, frames, 48, 80) for frames in (17, 117))
    output = 100 * 3 * 4 * 48 * 80 * models(kind).scale ** 2
    assert long.memory - short.memory >= output if KINDS[kind][0] == "clip" else long == short
    assert short.memory > output / 100 and long.disk == 0
    assert requirements(models(kind), tiling(5), 17, 48, 80) == requirements(models(kind), tiling(5), 999, 48, 80)


class Stop(Exception):
    pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "settings"),
    [(kind, None) for kind in KINDS] + [(kind, KEYS) for kind in KINDS if KINDS[kind][0] in ("none", "window")],
)
@pytest.mark.sampled(4)
def test_a_file_has_the_frames_of_the_stack_also_after_a_stop(kind, settings, models, tmp_path, monkeypatch):
    frames, model = clip(36 if kind == "oasis" else 110), use_key_frames(models(kind), settings)
    tiles = Tiling(frames=9, height=HEIGHT, width=20, overlap_frames=2) if kind == "oasis" else None
    loaded, source, add = LoadedModel(model, model.name, ""), tmp_path / "in.mkv", job.FinishedSegments.add
    write_clip(source, frames, 25)

    def add_one(store, number, *args, **kwargs):
        if number:
            raise Stop
        add(store, number, *args, **kwargs)

    try:
        outputs = list(build_stack(model, tiles)(numbered(frames)) if tiles else upscale_frames(model, frames))
        record = upscale_file(loaded, source, tmp_path / "whole.mkv", UpscaleOptions(tiling=tiles)).record
        with monkeypatch.context() as patch, pytest.raises(Stop):
            patch.setattr(job.FinishedSegments, "add", add_one)
            upscale_file(loaded, source, tmp_path / "resumed.mkv", UpscaleOptions(tiling=tiles))
        upscale_file(loaded, source, tmp_path / "resumed.mkv", UpscaleOptions(tiling=tiles))
        expected = from_network(pixels(outputs))
        assert not settings or torch.equal(from_network(plain(model, frames)), expected)
    finally:
        use_key_frames(model, None)
    assert torch.equal(read_clip(tmp_path / "whole.mkv").frames, expected)
    assert (tmp_path / "resumed.mkv").read_bytes() == (tmp_path / "whole.mkv").read_bytes()
    assert record["computed"] == pytest.approx(sum(output.computed for output in outputs) / len(frames), abs=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("find_cuts", [True, False])
def test_no_cuts_reaches_key_frames(find_cuts, tmp_path):
    model = use_key_frames(SingleImage("image", 2, Image()), KeyFrameSettings(tolerance=1e9))
    write_clip(tmp_path / "in.mkv", clip()[:17], 25)
    options = UpscaleOptions(find_cuts=find_cuts)
    record = upscale_file(LoadedModel(model, model.name, ""), tmp_path / "in.mkv", tmp_path / "out.mkv", options).record
    sides = read_clip(tmp_path / "out.mkv").frames[CUT - 1 : CUT + 1]
    assert torch.equal(sides, from_network(plain(model, clip()[CUT - 1 : CUT + 1]))) == find_cuts
    assert record["scenes"] == 1 + find_cuts


def pooling(image):
    return enlarge(image * (0.75 + 0.5 * image.mean((1, 2, 3), keepdim=True)))


def of_one_size(image):
    return enlarge(image.reshape(1, 3, HEIGHT, WIDTH))


def noisy(image):
    return enlarge(image) + 0.01 * torch.randn(1, 3, 2 * image.shape[2], 2 * image.shape[3])


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (Image(), (3, True, True)),
        (pooling, (None, False, True)),
        (noisy, (None, True, False)),
        (lambda image: enlarge((255 * image).round().byte() / 255), (None, True, True)),
        (of_one_size, (None, False, False)),
    ],
)
def test_crops_and_repeats_are_tried(function, expected):
    model = load(function, layout="bchw", scale=2, size_multiple=1, min_size=1, stateful=False)
    tried = capabilities_of(model)
    assert (tried.crop_radius(), bool(tried.takes_crops()), bool(tried.is_deterministic())) == expected
    last = list(upscale_frames(model, clip()[-3:]))
    assert (last[1].made == "repeated", last[2].computed < 1) == (expected[2], expected[0] is not None)


@pytest.mark.parametrize(("value", "message"), [(torch.nan, "NaN"), (-torch.inf, "infinity"), (0.0, "single-colour")])
def test_a_degenerate_frame_is_rejected_with_its_number(value, message):
    def fails_once(frames):
        return enlarge(frames).index_fill(0, torch.tensor(2), value)

    model = load(fails_once, layout="tchw", scale=2, size_multiple=1, min_size=1, stateful=False)
    with pytest.raises(UserError, match=rf"a\.mp4: frame 2: .*{message}"):
        list(upscale_frames(model, clip()[:4], name="a.mp4"))
    assert value or len(list(upscale_frames(model, 0 * clip()[:4]))) == 4  # a black input may give a flat output
