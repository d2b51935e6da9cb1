"""Edit a script as the advice for one clip says. Two clips then give the same bits, at the promised peak."""

import random
import re
import sys
from pathlib import Path

import pytest
import torch
from torch import nn

from oasis.profiling.idle.spans import MAYBE_NEXT_CLIP
from oasis.profiling.latency import peak_allocation
from oasis.profiling.scripts.cost_table import redundancy_of_trace, trace_script
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("warm_processes")]
START = """
import copy
import numpy as np
import torch
from torch import nn

def load(hidden):
    layers = nn.Sequential(nn.Linear(64, hidden), nn.Tanh(), nn.Linear(hidden, 64))
    layers.load_state_dict(torch.load(f"{hidden}.pt"))
    return layers

def unload(part, name):
    torch.save(part.state_dict(), name)
    for parameter in part.parameters():
        parameter.data = torch.empty(0)

def reload(part, name):
    for parameter, values in zip(part.parameters(), torch.load(name).values()):
        parameter.data = values

class Recurrent(nn.Module):
    state = torch.zeros(1)
    def forward(self, x):
        x = x + self.state.mean()
        self.state = x.repeat(256, 1)
        return x

torch.set_grad_enabled(False)
caches = {}
outputs = []
encoder = load(8192)
decoder = load(64)
"""
PIECES = {
    "unread": ("", "unread = x.repeat(SIZE, 1)"),
    "held": ("", "held = x.repeat(SIZE, 1); x = x + held.mean()"),
    "view": ("", "view = x.repeat(SIZE, 1)[:16]", "x = x + view"),
    "cache": ("", "x = x + caches.setdefault('table', torch.ones(SIZE, 16, 64)).mean()"),
    "chunks": (
        "",
        "state = x\nfor is_last in (False, True):\n    x = x + state.mean()\n    state = x.repeat(SIZE, 1)",
    ),
    "spare": ("spare = load(4096)", ""),
    "original": ("original = load(4096)\ncopied = copy.deepcopy(original)", "", "x = copied(x).float()"),
    "checkpoint": (
        "tuned = load(4096)\ncheckpoint = torch.load('4096.pt')\ntuned.load_state_dict(checkpoint)",
        "x = tuned(x).float()",
    ),
    "graph": ("", "with torch.enable_grad(): loss = decoder(x.repeat(SIZE, 1)).tanh().mean()", "x = x + loss"),
    "autocast": ("", ""),
    # Advice that ignores the next four would break the script, or its second clip.
    "guidance": (
        "",
        "with torch.enable_grad():\n    y = x.clone().requires_grad_()\n    score = y.repeat(SIZE, 1).sin().mean()",
        "x = x + torch.autograd.grad(score, y)[0]",
    ),
    "tied": ("head = load(8192)\nhead[0].weight = encoder[0].weight", "", "x = head(x).float()"),
    "recurrent": ("recurrent = Recurrent()", "x = recurrent(x)"),
    "numpy": ("", "shared = x.repeat(SIZE, 1); array = shared.numpy()", "x = x + float(array.mean())"),
}
"""What each adds to the start of the script, to the work on a clip before its peak, and to the work after it."""
TRAPS = ("guidance", "tied", "recurrent", "numpy")


def generated(seed):
    """Return the lines of a script, with one of the traps and most of the other pieces."""
    generator = random.Random(seed)
    names = [name for number, name in enumerate(PIECES) if (number + seed) % 4 and name not in TRAPS]
    names = generator.sample([*names, TRAPS[seed % 4]], len(names) + 1)
    start, before, after = ([(*PIECES[name], "")[position] for name in names] for position in range(3))
    peak = ["x = decoder(x).float()", "x = x + x.repeat(8192, 1).mean()", "x = decoder(x).float()"]
    body = "\n".join(["x = encoder(x).float()", *before, *peak, *after, "return x"]).splitlines()
    return [
        *"\n".join([START, *start]).splitlines(),
        f"@torch.autocast('cpu', enabled={'autocast' in names})",
        "def restore(x):",
        *("    " + line.replace("SIZE", str(generator.randrange(256, 768))) for line in body),
        "for clip in range(globals().get('CLIPS', 1)):",
        "    outputs.append(restore(torch.rand(16, 64, generator=torch.Generator().manual_seed(clip))).numpy())",
    ]


class Editor:
    """Has a method for each kind of advice. An edit stays within its line, so that all line numbers hold."""

    def __init__(self, lines):
        self.original = ["", *lines]
        self.lines = self.original[:]

    def lines_with(self, pattern):
        return [number for number, line in enumerate(self.original) if re.search(pattern, line)]

    def variable_at(self, line):
        return self.original[line.number].split()[0]

    def do_not_compute(self, finding):
        self.lines[finding.made_at.number] = ""

    def skip_for_the_last_chunk(self, finding):
        number = finding.made_at.number
        self.lines[number] = self.lines[number].replace(" = ", " = None if is_last else ")

    def drop_references(self, finding):
        self.lines[finding.last_read_at.number] += f"; del {self.variable_at(finding.made_at)}"

    def clear_cache(self, finding):
        self.lines[finding.last_read_at.number] += "; caches.clear()"

    def clone_the_part(self, finding):
        self.lines[finding.made_at.number] += ".clone()"

    def do_not_load(self, finding):
        (number,) = self.lines_with("^spare =")
        self.lines[number] = ""

    def delete_the_original(self, finding):
        self.lines[finding.last_read_at.number] += "; del original"

    def delete_the_checkpoint(self, finding):
        self.lines[finding.last_read_at.number] += "; del checkpoint"

    def use_no_grad(self, finding):
        self.lines = [line.replace("enable_grad", "no_grad") for line in self.lines]

    def freeze(self, finding):
        self.lines[self.lines_with(rf"^{finding.part} =")[0]] += f"; {finding.part}.requires_grad_(False)"

    def offload(self, finding):
        part = finding.part
        unload = f"; unload({part}, '{part}.pt')"
        self.lines[self.lines_with(rf"^(?=\S).*\b{part}\b")[-1]] += unload
        for number in self.lines_with(rf"x = {part}\("):
            load = f"reload({part}, '{part}.pt'); "
            self.lines[number] = self.lines[number].replace("x = ", f"{load}x = ", 1) + unload


EDITS = {
    "do not compute": Editor.do_not_compute,
    "skip it": Editor.skip_for_the_last_chunk,
    "Drop every reference": Editor.drop_references,
    "clear it": Editor.clear_cache,
    "clone that part": Editor.clone_the_part,
    "do not load": Editor.do_not_load,
    "delete them": Editor.delete_the_original,
    "checkpoint": Editor.delete_the_checkpoint,
    "no_grad": Editor.use_no_grad,
    "requires_grad_": Editor.freeze,
    "just before it runs": Editor.offload,
}


def run_two_clips(lines):
    """Return the outputs of a script, and the peak of torch's allocator."""
    names = {"CLIPS": 2}
    with torch.no_grad():
        peak = peak_allocation(lambda: exec("\n".join(lines), names), torch.device("cpu"))
    return [output.tobytes() for output in names["outputs"]], peak


def test_following_each_kind_of_advice_keeps_the_bits_of_two_clips_and_gives_the_promised_peak(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)
    for hidden in (64, 4096, 8192):
        torch.save(nn.Sequential(nn.Linear(64, hidden), nn.Tanh(), nn.Linear(hidden, 64)).state_dict(), f"{hidden}.pt")
    followed = set()
    for seed in range(4):
        lines = generated(seed)
        Path("infer.py").write_text("\n".join(lines))
        trace, _ = trace_script(CommandLine([sys.executable, "infer.py"]), Job(on_cpu=True))
        findings = redundancy_of_trace(trace).memory.findings
        editor, promise = Editor(lines), findings[-1].peak_after
        for finding in findings:
            if finding.needed_again == MAYBE_NEXT_CLIP:  # the advice has a condition, which only the user can check
                assert "self.state" in editor.original[finding.made_at.number]
                promise += finding.bytes
                continue
            (edit,) = (edit for words, edit in EDITS.items() if words in finding.advice)
            edit(editor, finding)
            followed.add(edit)
        (expected, before), (outputs, after) = run_two_clips(lines), run_two_clips(editor.lines)
        assert outputs == expected and expected[0] != expected[1]
        assert after == pytest.approx(promise, rel=0.02) and after < 0.9 * before
    assert followed == set(EDITS.values())
