"""Small grids and patterns of every kind, for property tests."""

from hypothesis import strategies as st

from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.grid import Grid
from oasis.routing import FRAME, Pattern

grids = st.builds(Grid, st.integers(1, 4), st.integers(1, 7), st.integers(1, 7))


def _sides(minimum: int, maximum: int) -> st.SearchStrategy[tuple[int, ...]]:
    """Rows and columns, or frames, rows and columns."""
    return st.lists(st.integers(minimum, maximum), min_size=2, max_size=3).map(tuple)


patterns = st.one_of(
    st.sampled_from([GLOBAL, FRAME]),
    st.builds(lambda size, shift: Pattern(kind="window", size=size, shift=shift), _sides(1, 8), st.booleans()),
    st.builds(lambda frames: Pattern(kind="neighbour", frames=frames), st.integers(0, 4)),
    st.builds(lambda radius: Pattern(kind="sliding", radius=radius), _sides(0, 4)),
)
