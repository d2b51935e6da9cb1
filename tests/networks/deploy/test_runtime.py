"""A graph behaves like a module at any size, from any thread and with any weights, and sends nothing."""

import copy
import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from torch import nn

from oasis.core.observer.patching import patched
from oasis.networks import loader
from oasis.networks.deploy import runtime
from oasis.networks.deploy.dispatch import GraphCall, GraphFallbackWarning
from oasis.networks.deploy.export import ExportError, check_graph, export_graph
from oasis.networks.deploy.runtime import GraphError, Session

FREE = {2: "height", 3: "width"}
WATCHED_RUN = """
import json, os, sys

events = []

def refuse(event, arguments):
    is_outgoing = event.startswith(("socket.", "urllib.", "subprocess.", "os.fork", "os.posix_spawn"))
    if is_outgoing and event != "socket.gethostname":
        events.append(event)
        raise OSError("this test allows no connection")

import torch
sys.addaudithook(refuse)
environment = dict(os.environ)
from oasis.networks.deploy.export import export_graph
from oasis.networks.deploy.runtime import Session, import_openvino

layer, image = torch.nn.Conv2d(3, 4, 3), torch.rand(1, 3, 8, 8)
(output,) = Session(export_graph(layer, layer, [image], {"input": {}}, {"output": {}}))(image)
links = [os.readlink(entry.path) for entry in os.scandir("/proc/self/fd") if os.path.exists(entry.path)]
senders = ("openvino_telemetry", "openvino.tools", "onnxruntime")
switches = ("CI", "NNCF_CI", "ORT_DISABLE_TELEMETRY")
print(json.dumps({
    "events": events,
    "sockets": [link for link in links if link.startswith("socket:")],
    "modules": [name for name in sys.modules if name.startswith(senders)],
    "changed": [name for name in switches if os.environ.get(name) != environment.get(name)],
    "correct": torch.allclose(output, layer(image), atol=1e-5),
}))
"""


def exported(function, module=None):
    return export_graph(function, module or nn.Module(), [torch.rand(1, 3, 9, 11)], {"input": FREE}, {"output": FREE})


def test_a_session_takes_any_size_and_layout_and_returns_new_tensors():
    layer = nn.Conv2d(3, 4, 3).requires_grad_(False)
    session = Session(exported(layer, layer))
    images = [torch.rand(1, 3, side, 7).mT for side in (5, 6, 7, 8, 9, 5, 5)]
    outputs = [session(image)[0] for image in images]
    for image, output in zip(images, outputs, strict=True):
        torch.testing.assert_close(output, layer(image))
    torch.testing.assert_close(copy.deepcopy(session)(images[0])[0], outputs[0])


@pytest.mark.parametrize("sides", [range(20, 8, -1), range(9, 21), (3, 6, 12, 24, 48, 96)])
def test_only_the_first_call_at_a_size_compiles_and_few_graphs_are_kept(sides, monkeypatch):
    layer, compiled = nn.Conv2d(3, 4, 3).requires_grad_(False), []
    session, compile_graph = Session(exported(layer, layer)), runtime._CompiledGraphs._compile
    monkeypatch.setattr(runtime._CompiledGraphs, "_compile", lambda *args: compiled.append(1) or compile_graph(*args))
    for allowed in (7, 0):
        compiled.clear()
        for image in (torch.rand(1, 3, side, side + 1) for side in sides):
            torch.testing.assert_close(session(image)[0], layer(image))
        assert len(compiled) <= allowed
    (graphs,) = session._by_threads.values()
    assert len(graphs.fixed) + len(graphs.flexible) <= runtime.MAX_COMPILED_SHAPES + 1
    with pytest.raises(GraphError):
        session(torch.rand(1, 3, 8))


@pytest.mark.parametrize(("free", "expected"), [(FREE, [None]), ({}, [None, ((1, 3, 8, 8),)])])
def test_crops_share_the_declared_graph_if_it_takes_them(free, expected, monkeypatch):
    layer, compiled = nn.Conv2d(3, 4, 3).requires_grad_(False), []
    session = Session(export_graph(layer, layer, [torch.rand(1, 3, 9, 9)], {"input": free}, {"output": free}))
    compile_graph = runtime._CompiledGraphs._compile
    monkeypatch.setattr(
        runtime._CompiledGraphs, "_compile", lambda *args: compiled.append(args[1]) or compile_graph(*args)
    )
    with runtime.running_crops():
        for image in (torch.rand(1, 3, side, side) for side in (9, 8, 9)):
            torch.testing.assert_close(session(image)[0], layer(image))
    assert compiled == expected


@pytest.mark.slow
def test_threads_get_their_own_results():
    layer = nn.Conv2d(3, 4, 3).requires_grad_(False)
    session, images = Session(exported(layer, layer)), [torch.rand(1, 3, 8, 8 + n % 7) for n in range(600)]
    with ThreadPoolExecutor(3) as pool:
        for image, (output,) in zip(images, pool.map(session, images), strict=True):
            torch.testing.assert_close(output, layer(image))


@pytest.mark.slow
def test_threads_share_neither_state_nor_patches():
    class Streaming(nn.Module):
        previous = 0

        def forward(self, frame):
            self.previous = 0.1 * self.previous + 0.9 * frame
            return self.previous

    model, original = loader.load(Streaming(), layout="bchw", stateful=True).model, torch.utils.checkpoint.warnings
    clips = list(torch.rand(60, 1, 3, 20, 32, 32))
    with ThreadPoolExecutor(3) as pool:
        outputs = list(pool.map(model, clips))
    assert all(torch.equal(output, model(clip)) for clip, output in zip(clips, outputs, strict=True))
    first, second = (patched(torch.utils.checkpoint, {"warnings": value}) for value in (1, 2))
    first.__enter__(), second.__enter__(), first.__exit__(None, None, None)
    assert torch.utils.checkpoint.warnings == 2
    second.__exit__(None, None, None)
    assert torch.utils.checkpoint.warnings is original


@pytest.fixture
def deployed():
    """A module whose graph adds 1, which shows whether it ran; and a copy without the graph."""
    plain = nn.Sequential(nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4), nn.Conv2d(4, 3, 1)).eval().requires_grad_(False)
    model, session = copy.deepcopy(plain), Session(exported(plain, plain))
    model.forward = GraphCall(model, "forward", session, lambda session, args, _: session(*args)[0] + 1)
    return model, plain


def train_last_layer(model):
    model[2].requires_grad_(True)
    model(torch.ones(1, 3, 5, 5)).sum().backward()
    torch.optim.SGD(model[2].parameters(), lr=0.1).step()
    model.requires_grad_(False)


@pytest.mark.parametrize(
    "change",
    [
        lambda model: model.load_state_dict({name: 2 * value for name, value in model.state_dict().items()}),
        lambda model: model[0].weight.data[1, 2, 0].add_(0.01),
        lambda model: model[0].weight.data.copy_(model[0].weight.flip(0)),
        lambda model: model[2].bias.numpy().fill(0),
        lambda model: setattr(model[2], "weight", nn.Parameter(-model[2].weight, requires_grad=False)),
        lambda model: model[1].running_mean.fill_(1),
        train_last_layer,
    ],
)
def test_changed_weights_run_in_pytorch_until_they_are_restored(deployed, change):
    (model, plain), image = deployed, torch.rand(1, 3, 8, 8)
    state, before = copy.deepcopy(model.state_dict()), model(image)
    change(model), change(plain)
    with pytest.warns(GraphFallbackWarning):
        assert torch.equal(model(image), plain(image))
    model.load_state_dict(state)
    assert torch.equal(model(image), before)


def test_hooks_and_training_mode_apply_but_copies_and_memory_formats_keep_the_graph(deployed):
    (model, plain), image = deployed, torch.rand(1, 3, 8, 8)
    torch.testing.assert_close(copy.deepcopy(model).to(memory_format=torch.channels_last)(image), plain(image) + 1)
    with model[0].register_forward_hook(lambda *_: None):
        assert torch.equal(model(image), plain(image))
    assert torch.equal(model.train()(image), plain.train()(image))


def test_damaged_graphs_and_wrong_inputs_raise():
    layer = nn.Conv2d(3, 4, 3)
    graph = exported(layer, layer)
    for session, channels in ((Session(graph[:100]), 3), (Session(graph), 5)):
        with pytest.raises(GraphError):
            session(torch.rand(1, channels, 8, 8))


def test_a_trace_that_holds_for_one_size_only_is_caught():
    def scaled(image):
        return image / int(image.shape[2])

    same, other = torch.rand(1, 3, 9, 20), torch.rand(1, 3, 12, 11)
    check_graph(exported(scaled), [([same], [scaled(same)])])
    with pytest.raises(ExportError, match="12x11"):
        check_graph(exported(scaled), [([other], [scaled(other)])])
    with pytest.raises(ExportError):
        exported(lambda image: torch.from_numpy(image.numpy() + 1))


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_nothing_is_sent_or_changed_on_a_machine_that_has_not_opted_out(tmp_path):
    opt_outs = ("CI", "NNCF_CI", "ORT_DISABLE_TELEMETRY", "TF_BUILD", "JENKINS_URL")
    environment = {name: value for name, value in os.environ.items() if name not in opt_outs} | {"HOME": str(tmp_path)}
    command = [sys.executable, "-c", WATCHED_RUN]
    done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"events": [], "sockets": [], "modules": [], "changed": [], "correct": True}
    assert not list(tmp_path.iterdir())
