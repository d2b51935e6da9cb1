"""The runtime takes any size, reports damaged graphs, and sends nothing."""

import copy
import json
import os
import subprocess
import sys

import pytest
import torch
from torch import nn

from oasis.deploy.export import ExportError, check_graph, export_graph
from oasis.deploy.runtime import GraphError, Session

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
from oasis.deploy.export import export_graph
from oasis.deploy.runtime import Session, import_openvino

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


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_nothing_is_sent_or_changed_on_a_machine_that_has_not_opted_out(tmp_path):
    opt_outs = ("CI", "NNCF_CI", "ORT_DISABLE_TELEMETRY", "TF_BUILD", "JENKINS_URL")
    environment = {name: value for name, value in os.environ.items() if name not in opt_outs} | {"HOME": str(tmp_path)}
    command = [sys.executable, "-c", WATCHED_RUN]
    done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == {"events": [], "sockets": [], "modules": [], "changed": [], "correct": True}
    assert not list(tmp_path.iterdir())
