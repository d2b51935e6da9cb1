"""Patterns and routing tables: names and JSON come back as they went, and what does not fit is refused."""

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from strategies import patterns

from oasis.attention.patterns import GLOBAL, parse_pattern, window
from oasis.core.files.records import Field
from oasis.routing import Pattern, RoutingTable

JSON = st.one_of(
    st.integers(), st.floats(allow_nan=False, allow_infinity=False), st.text(), st.lists(st.text(), max_size=2)
)


@st.composite
def tables(draw):
    letters = draw(st.lists(st.sampled_from("GFWXYZabc"), min_size=1, max_size=4, unique=True))
    heads = draw(st.integers(1, 5))
    row = st.text(st.sampled_from(letters), min_size=heads, max_size=heads)
    return RoutingTable(
        model=draw(st.text()),
        weights_sha256=draw(st.text("0123456789abcdef", max_size=64)),
        patterns={letter: draw(patterns) for letter in letters},
        layers=tuple(draw(st.lists(row, min_size=1, max_size=4))),
        rule=draw(st.dictionaries(st.text(), JSON, max_size=2)),
        probe=draw(st.dictionaries(st.text(), JSON, max_size=2)),
        made_with=draw(st.dictionaries(st.text(), st.text(), max_size=2)),
    )


def table_of(data):
    return RoutingTable.read(Field("", {name: value for name, value in data.items() if name != "format"}))


def small():
    return {
        "format": 1,
        "model": "m",
        "weights_sha256": "0",
        "patterns": {"G": {"kind": "global"}, "W": {"kind": "window", "size": [8, 8]}},
        "layers": ["GW", "WW"],
        "rule": {},
        "probe": {},
        "made_with": {},
    }


@pytest.mark.slow
@given(table=tables())
def test_table_comes_back_from_its_file(tmp_path_factory, table):
    path = tmp_path_factory.mktemp("table") / "routing.json"
    table.save(path)
    assert RoutingTable.load(path) == table
    first = path.read_bytes()
    RoutingTable.load(path).save(path)
    assert path.read_bytes() == first


def test_file_has_one_line_for_each_layer_and_pattern(tmp_path):
    path = tmp_path / "routing.json"
    table_of(small()).save(path)
    lines = path.read_text().splitlines()
    assert '    "GW",' in lines
    assert '    "W": {"kind": "window", "size": [8, 8]}' in lines


def test_table_answers_by_layer():
    table = table_of(small())
    assert table.heads == 2
    assert table.layer_patterns(0) == (GLOBAL, window(8, 8))
    assert table.counts() == {"G": 1, "W": 3}


def test_shift_is_half_a_cell():
    assert window(8, 5, shift=True).shifts == (4, 2)
    assert window(8, 5).shifts == (0, 0)
    assert window(5, 5, frames=3, shift=True).shifts == (1, 2, 2)


CHANGES = [
    ({"format": 2}, "field 'format' is 2"),
    ({"format": True}, "field 'format' is True; allowed: 1"),
    ({"format": None}, "field 'format' is None"),
    ({"model": 5}, "field 'model' is 5"),
    ({"layers": "GW"}, r"'layers' .*'GW'"),
    ({"layers": []}, "at least one layer"),
    ({"layers": [""]}, "layer 0 has 0 heads"),
    ({"layers": ["GW", "W"]}, r"layer 1 has 1 .* layer 0 has 2"),
    ({"layers": ["GW", "WQ"]}, "layer 1 .* 'Q'.* G, W"),
    ({"layers": ["GW", 7]}, r"field 'layers\[1\]' is 7"),
    ({"extra": 1}, r"'extra'.* model"),
    ({"patterns": {"GG": {"kind": "global"}}}, r"key .* 'GG'"),
    ({"patterns": ["G"]}, r"'patterns' .* mapping"),
    ({"patterns": {"G": "global"}}, r"'patterns\.G' .*'global'"),
    ({"patterns": {"G": {"kind": "local"}}}, r"'local'.* global, frame"),
    ({"patterns": {"G": {"kind": "frame", "size": [8, 8]}}}, "'frame' .* 'size'"),
    ({"patterns": {"G": {"kind": "frame", "shift": True}}}, r"'frame' .* 'shift'"),
    ({"patterns": {"G": {"kind": "window"}}}, "'window' needs 'size'"),
    ({"patterns": {"G": {"kind": "window", "size": 0}}}, r"'size' .* got 0"),
    (
        {"patterns": {"G": {"kind": "window", "size": [8]}}},
        r"'size' .* got \(8,\)",
    ),
    ({"patterns": {"G": {"kind": "window", "size": [8, 0]}}}, "'size' must be 2 or 3"),
    ({"patterns": {"G": {"kind": "window", "size": [8, 1.5]}}}, "'size' must be 2 or 3"),
    ({"patterns": {"G": {"kind": "window", "size": [True, 8]}}}, "'size' must be 2 or 3"),
    ({"patterns": {"G": {"kind": "window", "size": 8}}}, "'size' must be 2 or 3"),
    (
        {"patterns": {"G": {"kind": "window", "size": [8, 8], "shift": 1}}},
        r"'patterns\.G\.shift' .*1",
    ),
    ({"patterns": {"G": {"kind": "neighbour", "frames": -1}}}, "'frames' .* integer"),
    ({"patterns": {"G": {"kind": "neighbour", "frames": [1]}}}, "'frames' .* integer"),
    ({"patterns": {"G": {"kind": "global", "colour": 1}}}, r"'patterns\.G\.colour'"),
    ({"rule": []}, r"'rule' .* mapping"),
    ({"probe": None}, r"'probe' .*None"),
]
NO_TABLE = "(JSON|mapping)"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        *((json.dumps({**small(), **change}).encode(), message) for change, message in CHANGES),
        *(
            (json.dumps({name: value for name, value in small().items() if name != field}).encode(), f"field '{field}'")
            for field in ("format", "model", "patterns", "layers", "made_with")
        ),
        *((content, NO_TABLE) for content in (b"", b"{", b"GFW", b"\xff\xfe\x00", b"[1, 2]", b"null")),
    ],
)
def test_malformed_table_is_refused_with_its_file(tmp_path, content, message):
    path = tmp_path / "routing.json"
    path.write_bytes(content)
    with pytest.raises(ValueError, match=message) as caught:
        RoutingTable.load(path)
    assert str(caught.value).startswith(str(path))
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    "name",
    [
        "",
        "Global",
        "window",
        "window-8",
        "window-8x8-shifted",
        "neighbour-",
        "sliding-2x2",
        "frame-1",
        "window-1x3x5x5",
    ],
)
def test_unknown_pattern_name_lists_the_known(name):
    with pytest.raises(ValueError, match=r"unknown pattern .* window-\[Tx\]AxC"):
        parse_pattern(name)


def test_a_table_is_read_out_of_parsed_json(tmp_path: Path) -> None:
    table = RoutingTable(
        model="m", weights_sha256="", patterns={"G": GLOBAL, "W": window(2, 3, shift=True)}, layers=("GW",)
    )
    table.save(tmp_path / "routing.json")
    data = json.loads((tmp_path / "routing.json").read_text(encoding="utf-8"))
    assert RoutingTable.from_json(data) == table and data["format"] == 1
    assert Pattern.read(Field("", data["patterns"]["W"])) == table.patterns["W"]
    for wrong in ({**data, "format": 2}, {name: data[name] for name in data if name != "format"}):
        with pytest.raises(ValueError, match=r"field 'format' is .*; allowed: 1"):
            RoutingTable.from_json(wrong)
