"""How a run starts: built-in clips rendered by a child process, and the default patterns of stored runs."""

import subprocess
import sys

import pytest
import torch

from oasis.core.runs.store import Store
from oasis.data import builtin, clips
from oasis.heads.profile import plan, startup
from oasis.heads.studies.harm.legacy import patterns_to_resume
from oasis.model.configs import WAN_1_3B

CHILD = """
import multiprocessing, time
from oasis.heads.profile import startup
assert startup.is_fresh_process()
from oasis.data import builtin
assert not startup.is_fresh_process()

started = multiprocessing.Event()
render = builtin.render_clip
def small(name):
    started.set()
    time.sleep(0.2)
    return render(name, frames=2, height=32, width=32)
builtin.render_clip = small

with startup.rendering_builtin_clips() as collect:
    started.wait()
    rendered = collect()
assert rendered and list(rendered) == builtin.builtin_clip_names()[: len(rendered)]
name, clip = rendered.popitem()
assert (clip.lq == small(name).lq).all() and (clip.hr == small(name).hr).all()

with startup.rendering_builtin_clips() as collect:
    multiprocessing.active_children()[0].kill()
    assert collect() == {}
with startup.rendering_builtin_clips():
    pass
assert not multiprocessing.active_children()
"""


@pytest.mark.slow
def test_the_child_renders_the_same_clips_and_never_outlives_its_block() -> None:
    done = subprocess.run([sys.executable, "-c", CHILD], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr


def test_a_process_that_has_imported_torch_is_not_forked() -> None:
    assert not startup.is_fresh_process()


def test_only_missing_clips_are_rendered_and_the_order_stays(monkeypatch) -> None:
    render, rendered = builtin.render_clip, []

    def small(name: str) -> builtin.BuiltinClip:
        rendered.append(name)
        return render(name, frames=1, height=32, width=32)

    monkeypatch.setattr(builtin, "render_clip", small)
    expected = list(clips.load_clips("builtin-test"))
    ahead = {expected[1].name: small(expected[1].name)}
    rendered.clear()
    loaded = list(plan._load_clips(plan.ProfileRequest(data="builtin-test"), None, ahead))
    assert rendered == [clip.name for clip in expected if clip.name not in ahead]
    for one, other in zip(loaded, expected, strict=True):
        assert one.name == other.name and torch.equal(one.lq, other.lq) and torch.equal(one.hr, other.hr)


def test_a_stored_run_resumes_with_its_fixed_cells(tmp_path) -> None:
    defaults = WAN_1_3B.dit.local_patterns
    assert patterns_to_resume(defaults, tmp_path / "new") == ("frame", "sliding-r1x2x2")
    Store(tmp_path / "old" / "chunks").check_settings({"patterns": ["frame", "window-3x5x5"]})
    assert patterns_to_resume(defaults, tmp_path / "old") == ("frame", "window-3x5x5")
    assert patterns_to_resume(("frame", "window-8x8"), tmp_path / "old") == ("frame", "window-8x8")


@pytest.mark.slow
def test_probing_does_not_wait_for_the_libraries_of_the_page():
    program = "import sys, oasis.heads.profile.measure; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True).stdout.split()
    assert {"torch", "matplotlib", "jinja2"} & set(modules) == {"torch"}
