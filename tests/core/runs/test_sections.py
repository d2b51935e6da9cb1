import contextlib
from collections.abc import Iterator

import pytest
import torch
from mini_models import network
from torch import Tensor

from oasis.core.runs.sections import report_sections_to, section


class Log:
    def __init__(self) -> None:
        self.events: list[str] = []

    @contextlib.contextmanager
    def section(self, name: str) -> Iterator[None]:
        self.events.append(f"+{name}")
        yield
        self.events.append(f"-{name}")


def doubled(x: Tensor) -> Tensor:
    with section("outer"):
        with section("inner"):
            y = x * 2
        return y


def test_who_listens_hears_beginnings_and_ends_and_nobody_else_does() -> None:
    log = Log()
    doubled(torch.ones(1))
    with report_sections_to(log.section):
        doubled(torch.ones(1))
    doubled(torch.ones(1))
    assert log.events == ["+outer", "+inner", "-inner", "-outer"]


def test_nobody_hears_what_runs_unheard() -> None:
    log = Log()
    with report_sections_to(log.section), section("heard"):
        with contextlib.suppress(KeyError), report_sections_to(None):
            doubled(torch.ones(1))
            raise KeyError
        with section("again"):
            pass
    assert log.events == ["+heard", "+again", "-again", "-heard"]


def test_an_error_ends_the_listening() -> None:
    log = Log()
    with pytest.raises(KeyError), report_sections_to(log.section):
        raise KeyError
    doubled(torch.ones(1))
    assert log.events == []


@pytest.mark.slow
def test_sections_stand_in_code_that_is_compiled_as_one_graph() -> None:
    compiled = torch.compile(doubled, fullgraph=True, backend="eager")
    assert torch.equal(compiled(torch.ones(3)), torch.full((3,), 2.0))


@pytest.mark.slow
def test_the_network_passes_through_its_sections_and_listening_changes_no_bit() -> None:
    model, log = network().requires_grad_(False), Log()
    clip = torch.rand(1, 3, 5, 16, 24, generator=torch.Generator().manual_seed(0))
    with report_sections_to(log.section):
        heard = model(clip)
    assert torch.equal(heard, model(clip))
    entered = dict.fromkeys(event[1:] for event in log.events)
    assert " ".join(entered) == "unshuffle dit self-attention cross-attention mlp skip decoder bicubic"
