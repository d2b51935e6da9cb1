import functools
from collections.abc import Iterator

import pytest

from oasis.benchmark.methods import isolation
from oasis.data import cards


@pytest.fixture(scope="module", autouse=True)
def small_traced_clip() -> Iterator[None]:
    """Let fvcore trace the OASIS models on fewer tokens; it executes their attention."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("oasis.benchmark.costs.method_profiling.SMALL", (5, 16, 24))
        yield


@pytest.fixture(scope="session", autouse=True)
def server_with_the_compiler() -> Iterator[None]:
    """Import torch's compiler once for all isolated calls; each that counts FLOPs or memory would take 3 s for it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(isolation, "_BOOTSTRAP", f"import torch._dynamo; {isolation._BOOTSTRAP}")
        isolation._client.close()
        yield


@pytest.fixture(scope="module", autouse=True)
def cards_parsed_once() -> Iterator[None]:
    """Cache the package's dataset cards, which every benchmark reads several times."""
    read, folder = cards.read_card, cards._cards_folder()
    cached = functools.cache(read)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cards, "read_card", lambda path: cached(path) if path.parent == folder else read(path))
        yield
