"""What `oasis memory` says names the right variable, part, line and edits, and following it gives the promised peak."""

import re
import shlex
import sys
import textwrap
from pathlib import Path

import pytest
from messages import assert_mentions

from oasis.cli import main
from oasis.profiling.scripts import read_only

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not read_only.landlock_version(), reason="needs Landlock"),
    pytest.mark.usefixtures("warm_processes"),
]
PRELUDE = """
import sys
import torch
from torch import nn

torch.set_grad_enabled(False)
torch.set_default_device("cuda")
def gib(size):
    return torch.ones(round(size * 2**28))
"""
COMMAND = f"{shlex.quote(sys.executable)} infer.py"


@pytest.fixture
def memory(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(code, *options, arguments="", command="memory", status=0):
        Path("infer.py").write_text(PRELUDE + textwrap.dedent(code))
        assert main([command, "--model", f"{COMMAND}{arguments} {{output}}", "--gpu", "rtx3060", *options]) == status
        printed = capsys.readouterr()
        return printed.err if status else printed.out

    return run


@pytest.mark.exhaustive
def test_waiting_bytes_are_given_by_holder(memory):
    code = """
    class Net(nn.Linear):
        def forward(self, x):
            skips = [gib(0.5), gib(0.4), gib(0.3)]
            preview = gib(0.6)
            for size in [0] * 60 + [1] + [0] * 60:
                x = super().forward(x) + gib(size).sum()
            return x + sum(skip.sum() for skip in skips) + preview.sum()
    Net(1, 1)(torch.ones(1))
    """
    assert re.search(r"1\.8 GiB .* 1\.2 GiB in `skips` .* 614\.4 MiB in `preview`", memory(code))


EDITS = """
    def stage(size):
        return nn.Sequential(*(nn.Linear(2**14, 2**14) for _ in range(size)))
    first, last = stage({}), stage(1)
    x = first(torch.ones(2**14))
    {}
    second = stage({})
    x = second(x)
    {}
    hint = gib(0.25)
    x = x + hint.sum()
    last.register_forward_hook(lambda module, inputs, y: y + gib(6).sum())
    last(x)
"""


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("size", "verdict", "edit"), [(1, "finding 2", ""), (4, "findings 2 and 3", "del second")])
def test_a_verdict_names_only_the_edits_that_it_needs_and_they_give_its_peak(size, verdict, edit, memory):
    answer = memory(EDITS.format(4, "", size, ""), "--out", "out")
    promised = re.search(rf"fits after {verdict}, with a peak of ([\d.]+ GiB)", answer)
    assert promised, answer
    assert re.search(rf'(?s)id="edits".*>{verdict}<.*?{promised[1]}.*?</table>', Path("out/index.html").read_text())
    assert re.search(rf"(?s)holds {promised[1]}.*fits as it is", memory(EDITS.format(4, "del first", size, edit)))


@pytest.mark.exhaustive
def test_the_limit_is_said_of_the_peak_that_edits_leave_and_the_range_is_shown(memory):
    answer = memory(EDITS.format(4, "", 3, ""), "--out", "out")
    for text in (answer, Path("out/index.html").read_text()):
        assert "The peak that remains after those edits is near the limit" in text
        assert re.search(r"the range is \d+% to \d+% of an estimated peak", text)


@pytest.mark.exhaustive
def test_parts_with_equal_attributes_have_their_holders_in_their_names(memory):
    code = """
    class Wrapper:
        def __init__(self, inputs):
            model = nn.Sequential(nn.Linear(inputs, 2**13))
            model[0].spare = nn.Linear(2**13, 2**13)
            self.model = model.to("cuda")
        def __call__(self, x):
            return self.model(x)
    class Pipeline:
        def __init__(self):
            self.text_encoder, self.model, self.vae = Wrapper(2**14), nn.Linear(2**13, 2**13), Wrapper(2**13)
    pipeline = Pipeline()
    pipeline.vae(pipeline.model(pipeline.text_encoder(torch.ones(2**14))))
    """
    owners = re.findall(r"GiB  the weights of (\S+)", memory(code))
    assert owners == ["text_encoder.model", "vae.model", "model"]


@pytest.mark.exhaustive
def test_weights_keep_their_name_when_a_wrapper_replaces_their_layer(memory):
    code = """
    net = nn.Sequential(nn.Linear(2**14, 2**14)).cuda()
    wrapper = nn.Linear(2**14, 2**14, device="meta")
    wrapper.weight, wrapper.bias = net[0].weight, net[0].bias
    net[0] = wrapper
    net(torch.ones(2**14))
    """
    assert "1.0 GiB  the weights of net " in memory(code)


@pytest.mark.exhaustive
def test_time_in_a_library_is_also_given_at_the_users_line(memory, tmp_path, monkeypatch):
    (library := tmp_path / "site-packages").mkdir()
    (library / "layers.py").write_text("def apply(net, x):\n    return net(x)\n")
    monkeypatch.setenv("PYTHONPATH", str(library))
    answer = memory("import layers\nlayers.apply(nn.Linear(2**12, 2**12), torch.ones(2**12, 2**12))", "--out", "out")
    assert re.search(r"time are at infer.py:11 \(\d+%\).*\n.*libraries.* layers.py:2 ", answer), answer
    assert_mentions(Path("out/index.html").read_text(), "infer.py:11 layers.py:2")


NET = "nn.Linear(64, 64)(torch.ones(64))\n"
READS = "import pathlib\n[path.read_bytes() for path in pathlib.Path(sys.argv[1]).iterdir()]\n"


@pytest.mark.exhaustive
def test_frames_are_stated_only_for_a_script_that_reads_them(memory):
    options = {"arguments": " {input}"}
    assert "on 2 frames" in memory(READS + NET, "--size", "2x8x8", **options)
    assert " frames" not in memory(NET)
    assert "frames/s" not in memory(NET, command="flops")
    assert "frames/s" in memory(NET, "--frames", "81", command="flops")
    assert "without {input}" in memory(NET, "--size", "2x8x8", status=2)
    Path("infer.py").write_text("")
    written = Path("infer.py").stat().st_atime_ns
    Path("infer.py").read_text()
    if Path("infer.py").stat().st_atime_ns != written:  # this file system keeps times of access
        answer = memory(NET, "--size", "2x8x8", command="flops", **options)
        assert "never read its input" in answer and "frames/s" not in answer


@pytest.mark.exhaustive
@pytest.mark.parametrize(("options", "table"), [(["--vary", "N=1,2"], "settings.csv"), ([], "memory.csv")])
def test_a_command_can_be_repeated_and_keeps_an_edited_table(options, table, memory):
    arguments = " {N}" if options else ""
    first = memory(NET, *options, arguments=arguments)
    assert memory(NET, *options, arguments=arguments) == first
    (path,) = Path("runs").rglob(table)
    path.write_text(edited := path.read_text() + "my note\n")
    memory(NET, *options, arguments=arguments)
    assert (path.parent / "replaced-1" / table).read_text() == edited
