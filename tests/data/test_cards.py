"""Dataset cards: those that ship agree with themselves and with the code; a damaged one is refused by the field."""

import copy
import dataclasses
import inspect
import math
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st
from messages import raises_about

from oasis.data import builtin, cards
from oasis.data.cards.dataset import DatasetCard, FrameSize
from oasis.data.degrade import recipes

FOLDER = Path(__file__).parents[2] / "datasets"
NAMES = sorted(path.stem for path in FOLDER.glob("*.yaml"))
LITTLE: dict[str, Any] = {
    "name": "little",
    "title": "Little",
    "aliases": ["tiny set"],
    "task": "synthetic",
    "has_gt": True,
    "scale": 4,
    "clips": {"names": ["a", "b"], "count": 2, "frames": {"a": 3, "b": 4}, "total_frames": 7},
    "frame_name": "{:04d}.png",
    "hr_size": "32x16",
    "lr_size": {"a": "8x4", "b": "8x4"},
    "layouts": [{"used_by": "nobody", "gt": ["GT/{clip}"], "lq": ["LQ/{clip}", "LQ-Video/{clip}"], "note": "a note"}],
    "lq_recipe": "bicubic",
    "recipes": {"bi": "bi-double"},
    "source": "here",
    "licence": "none",
    "protocol_classic": {"psnr": "RGB"},
    "anchors": [{"method": "bicubic", "measure": "psnr@rgb", "value": 30.5, "source": "here"}],
    "traps": ["a trap"],
    "sha256": {"a": "0" * 64, "b": "1" * 64},
    "uncertain": ["licence", "hr_size"],
}


def store(folder: Path, data: Any) -> Path:
    path = folder / "card.yaml"
    path.write_text(yaml.safe_dump(data), encoding="utf-8")
    return path


def changed(keys: Sequence[Any], *value: Any) -> dict[str, Any]:
    """Return the card with another value at a place, or with none."""
    data = copy.deepcopy(LITTLE)
    inner = data
    for key in keys[:-1]:
        inner = inner[key]
    if value:
        inner[keys[-1]] = value[0]
    else:
        del inner[keys[-1]]
    return data


def leaves(value: Any, keys: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    if keys:
        yield keys
    inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for key, item in inner:
        yield from leaves(item, (*keys, key))


def spoken(keys: tuple[Any, ...]) -> str:
    return "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in keys).lstrip(".")


@pytest.fixture(params=NAMES)
def card(request: pytest.FixtureRequest) -> DatasetCard:
    return cards.load(request.param)


def test_every_card_is_here_and_called_as_its_file() -> None:
    assert cards.card_names() == NAMES
    assert [cards.load(name).name for name in NAMES] == NAMES


def test_no_name_leads_to_two_cards() -> None:
    called = [spelling.lower() for name in NAMES for spelling in (name, *cards.load(name).aliases)]
    assert len(called) == len(set(called))


@pytest.mark.parametrize(
    "name", ["SPMCS30", "spmcs30", "SPMCS", "spmcs", FOLDER / "spmcs.yaml", str(FOLDER / "spmcs.yaml")]
)
def test_a_name_an_alias_or_a_path(name: str | Path) -> None:
    assert cards.load(name) == cards.load("spmcs")


def test_what_the_cards_say_of_their_clips() -> None:
    result = {name: cards.load(name).clips for name in NAMES}
    counts = dict(builtin=12, mvsr4x=15, realvsr=50, reds4=4, spmcs=30, udm10=10, vid4=4, videolq=50, youhq40=40)
    counts["builtin-test"] = 4
    totals = dict(
        builtin=204, mvsr4x=1500, realvsr=2500, reds4=400, spmcs=930, udm10=320, vid4=171, videolq=4771, youhq40=1280
    )
    totals["builtin-test"] = 68
    assert counts.items() <= {name: clips.count for name, clips in result.items()}.items()
    assert totals.items() <= {name: clips.total_frames for name, clips in result.items()}.items()
    assert result["reds4"].names == ("000", "011", "015", "020")
    assert result["vid4"].frames == {"calendar": 41, "city": 34, "foliage": 49, "walk": 47}
    assert (result["vid4"].lengths("walk"), result["vid4"].lengths("run")) == ((47,), ())
    assert result["videolq"].names == tuple(f"{number:03d}" for number in range(50))


def test_videolq_is_46_long_clips_and_vid4() -> None:
    videolq, vid4 = cards.load("videolq").clips, cards.load("vid4").clips
    assert vid4.total_frames is not None and isinstance(vid4.frames, dict)
    assert videolq.total_frames == 46 * 100 + vid4.total_frames
    assert videolq.lengths("000") == tuple(sorted({*vid4.frames.values(), 100}))


def test_the_card_of_the_builtin_clips_says_what_the_code_does() -> None:
    card = cards.load("builtin")
    defaults = {
        name: parameter.default for name, parameter in inspect.signature(builtin.render_clip).parameters.items()
    }
    assert card.clips.names == tuple(builtin.builtin_clip_names())
    assert card.clips.frames == (defaults["frames"],)
    assert card.hr_size == FrameSize(defaults["width"], defaults["height"])
    cuts = [name for name, spec in builtin.CLIPS.items() if spec.motion == "cut"]
    assert f"{' and '.join(cuts)} change the scene at frame {defaults['frames'] // 2};" in card.traps[2]
    assert all(name in card.traps[0] for name in builtin.builtin_clip_names("test"))
    assert not any(name in card.traps[0] for name in builtin.builtin_clip_names("train"))


def test_the_card_of_the_held_out_clips_holds_those_and_no_others() -> None:
    card, whole = cards.load("builtin-test"), cards.load("builtin")
    assert card.clips.names == tuple(builtin.builtin_clip_names("test"))
    assert (card.clips.frames, card.hr_size, card.lr_size, card.lq_recipe) == (
        *(whole.clips.frames, whole.hr_size, whole.lr_size, whole.lq_recipe),
    )
    cuts = [name for name in builtin.builtin_clip_names("test") if builtin.CLIPS[name].motion == "cut"]
    assert any(trap.startswith(f"{' and '.join(cuts)} changes the scene at frame 8;") for trap in card.traps)


def test_inputs_of_one_ground_truth_are_datasets_of_their_own() -> None:
    whole, one = cards.load("vid4"), cards.load("Vid4-BI")
    assert one == dataclasses.replace(whole, name="vid4-bi", aliases=(), recipes={"bi": "bi-double"})
    assert {"vid4-bi", "vid4-bd", "vid4-real", "reds4-bi"} < set(cards.cards_of_lq_inputs())
    with raises_about("'vid4-bj' vid4-bi"):
        cards.load("vid4-bj")


def test_sizes_and_layouts_of_our_cards(card: DatasetCard) -> None:
    assert card.has_gt == (card.name != "videolq")
    assert card.scale == (1 if card.task == "real-paired" else 4)
    assert card.hr_size is not None or not card.has_gt
    assert any(layout.lq for layout in card.layouts)
    assert any(layout.gt for layout in card.layouts) == card.has_gt
    assert set(card.recipes.values()) <= set(recipes.NAMES)


def test_every_published_dataset_links_to_its_download(card: DatasetCard) -> None:
    assert bool(card.downloads) == (card.task != "built-in")
    assert all(link in cards.describe_card(card) for link in card.downloads.values())
    assert set(card.fingerprints) <= set(card.clips.names or ())


def test_facts_are_those_of_the_survey(shared: Any) -> None:
    survey = yaml.safe_load(shared("protocol/datasets.yaml").read_text(encoding="utf-8"))
    names = dict(reds4="REDS4", udm10="UDM10", realvsr="RealVSR", mvsr4x="MVSR4x", vid4="Vid4")
    for name, survey_name in names.items():
        card, fact = cards.load(name), survey[survey_name]
        assert card.clips.names is not None and sorted(card.clips.names) == sorted(fact["clip_names"])
        assert card.clips.frames == fact["frames_per_clip"] or card.clips.frames == (fact["frames_per_clip"],)
    for name, survey_name in dict(names, spmcs="SPMCS", youhq40="YouHQ40", videolq="VideoLQ").items():
        card, fact = cards.load(name), survey[survey_name]
        assert (card.task, card.has_gt, card.clips.count) == (fact["task"], fact["has_gt"], fact["n_clips"])
        for field, key in (("hr_size", "resolution_hr"), ("lr_size", "resolution_lr"), ("licence", "licence")):
            output = fact.get(key)
            unverified = fact.get(f"{key}_unverified", isinstance(output, dict) and output["unverified"])
            assert unverified == (field in card.uncertain), (name, field)
            value, size = output["value"] if isinstance(output, dict) else output, getattr(card, field)
            assert not isinstance(size, FrameSize) or str(size) == value or value.startswith("same as HR"), (
                name,
                field,
            )


def test_anchors_are_those_of_the_survey(shared: Any) -> None:
    survey = yaml.safe_load(shared("protocol/datasets.yaml").read_text(encoding="utf-8"))
    survey_name = {"BasicVSR++": "BasicVSRpp", "IconVSR": "IconVSR", "BasicVSR": "BasicVSR", "EDVR-L": "EDVR_L_basicsr"}
    for anchor in cards.load("reds4").anchors:
        psnr, ssim = survey["REDS4"]["anchors"][survey_name[anchor.method]]
        assert anchor.value == {"psnr@rgb": psnr, "ssim@rgb": ssim}[anchor.measure]
    videolq = {anchor.measure: anchor.value for anchor in cards.load("videolq").anchors}
    for metric, value in survey["VideoLQ"]["anchors"]["RealBasicVSR"].items():
        assert videolq[f"{metric} (MATLAB, Y, 3 frames)"] == value


def test_the_text_says_everything(card: DatasetCard) -> None:
    text = cards.describe_card(card)
    assert text.startswith(f"{card.title} ({card.name})\n")
    assert max(map(len, text.splitlines())) <= 110
    one_line = " ".join(text.split())
    for output in (card.lq_recipe, card.source, card.licence, *card.traps, *(card.clips.names or ())):
        assert " ".join(output.split()) in one_line
    for layout in card.layouts:
        assert all(pattern in one_line for pattern in (*layout.gt, *layout.lq))
    for field in dataclasses.fields(card):
        label = field.name.replace("_", " ")
        assert (f"\n  {label} (unconfirmed):" in text) == (field.name in card.uncertain)


def test_the_table_has_a_row_for_each_card() -> None:
    rows = {row["name"]: row for row in cards.summary_rows()}
    assert list(rows) == NAMES
    assert len({tuple(row) for row in rows.values()}) == 1
    assert (rows["reds4"]["size"], rows["reds4"]["frames"], rows["reds4"]["scale"]) == ("1280x720", "100", "x4")
    assert (rows["realvsr"]["size"], rows["realvsr"]["licence"][-1]) == ("1024x512?", "?")
    assert (rows["vid4"]["frames"], rows["videolq"]["ground truth"], rows["videolq"]["frames"]) == (
        "34-49",
        "no",
        "34-100?",
    )


def test_a_card_of_ones_own(tmp_path: Path) -> None:
    card = cards.load(store(tmp_path, LITTLE))
    assert card.size("lr_size", "b") == FrameSize(8, 4) and str(card.size("hr_size", "a")) == "32x16"
    assert card.layouts[0].lq == ("LQ/{clip}", "LQ-Video/{clip}")
    assert card.anchors[0].value == 30.5
    cards.describe_card(card)


def test_lengths_may_be_unknown(tmp_path: Path) -> None:
    clips = {"names": "from the folder", "count": 5, "frames": None, "total_frames": None}
    data = {**LITTLE, "clips": clips, "scale": None, "hr_size": None, "lr_size": None, "frame_name": None, "sha256": {}}
    card = cards.load(store(tmp_path, data))
    assert (card.clips.names, card.clips.lengths("x"), card.size("hr_size", "x")) == (None, (), None)


NAMED = "a unique name"
PLACE = "a list of paths"
REFUSED = [
    (["task"], "video", "field 'task' is 'video'"),
    (["name"], "Little", "field 'name' is 'Little'"),
    (["title"], " ", "field 'title' is ' '"),
    (["aliases"], "x", "field 'aliases' is 'x'"),
    (["has_gt"], 1, "field 'has_gt' is 1"),
    (["has_gt"], False, "field 'has_gt' is False"),
    (["scale"], 0, "field 'scale' is 0"),
    (["scale"], True, "field 'scale' is True"),
    (["scale"], 2, "field 'lr_size' is {'a': '8x4', 'b': '8x4'}; allowed: hr_size 32x16"),
    (["clips", "names", 0], 11, f"field 'clips.names[0]' is 11; allowed: {NAMED}"),
    (["clips", "names", 0], "../a", f"field 'clips.names[0]' is '../a'; allowed: {NAMED}"),
    (["clips", "names", 1], "a", f"field 'clips.names[1]' is 'a'; allowed: {NAMED}"),
    (["clips", "names"], "all", "field 'clips.names' is 'all'"),
    (
        ["clips"],
        {"names": "from the folder", "count": 2, "frames": 3, "total_frames": 6},
        "field 'lr_size' is {'a': '8x4', 'b': '8x4'}; allowed: a single",
    ),
    (["clips", "count"], 3, "field 'clips.count' is 3; allowed: 2"),
    (["clips", "frames", "a"], 0, "field 'clips.frames.a' is 0"),
    (["clips", "frames", "c"], 1, "field 'clips.frames.c' is unknown"),
    (
        ["clips", "frames"],
        "x",
        "field 'clips.frames' is 'x'",
    ),
    (["clips", "total_frames"], 8, "field 'clips.total_frames' is 8; allowed: 7"),
    (
        ["frame_name"],
        "0001.png",
        "field 'frame_name' is '0001.png'",
    ),
    (["hr_size"], [32, 16], "field 'hr_size' is [32, 16]"),
    (["hr_size"], "0x16", "field 'hr_size' is '0x16'"),
    (["layouts", 0, "gt", 0], "GT", f"field 'layouts[0].gt[0]' is 'GT'; allowed: {PLACE}"),
    (["layouts", 0, "gt", 0], "/GT/{clip}", f"field 'layouts[0].gt[0]' is '/GT/{{clip}}'; allowed: {PLACE}"),
    (["layouts", 0, "gt", 0], "../{clip}", f"field 'layouts[0].gt[0]' is '../{{clip}}'; allowed: {PLACE}"),
    (["layouts", 0, "gt", 0], "x{clip}", f"field 'layouts[0].gt[0]' is 'x{{clip}}'; allowed: {PLACE}"),
    (
        ["layouts", 0, "names"],
        ["c", "d"],
        "field 'layouts[0].names' is ['c', 'd']",
    ),
    (["layouts", 0, "with_others"], "no", "field 'layouts[0].with_others' is 'no'"),
    (["anchors", 0, "value"], math.nan, "field 'anchors[0].value' is nan"),
    (["anchors", 0, "unit"], "dB", "field 'anchors[0].unit' is unknown"),
    (["protocol_classic"], {1: "x"}, "field 'protocol_classic' is {1: 'x'}"),
    (["protocol_classic", "crop_border"], 0, "field 'protocol_classic.crop_border' is 0"),
    (["sha256", "a"], "0" * 63, "; allowed: 64"),
    (["sha256"], {"a": "0" * 64}, "field 'sha256.b' is missing"),
    (["uncertain", 0], "licenses", "field 'uncertain[0]' is 'licenses'"),
    (["colour"], "RGB", "field 'colour' is unknown"),
]


@pytest.mark.parametrize(("keys", "value", "sentence"), REFUSED)
def test_what_does_not_fit_is_named(tmp_path: Path, keys: list[Any], value: Any, sentence: str) -> None:
    path = store(tmp_path, changed(keys, value))
    with pytest.raises(ValueError) as caught:
        cards.load(path)
    assert str(caught.value).startswith(f"{path}: ")
    assert sentence in str(caught.value)


@pytest.mark.parametrize(("field", "allowed"), [("hr_size", "null"), ("layouts", "paths for lq"), ("sha256", "{}")])
def test_what_has_no_ground_truth_says_nothing_of_it(tmp_path: Path, field: str, allowed: str) -> None:
    data = {
        **LITTLE,
        "task": "real-no-gt",
        "has_gt": False,
        "hr_size": None,
        "layouts": [],
        "sha256": {},
        field: LITTLE[field],
    }
    with pytest.raises(ValueError, match=f"field '{field}' .*{allowed}.*ground truth"):
        cards.load(store(tmp_path, data))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"name: a\nname: b\n", "'name' occurs twice"),
        (b"clips: {frames: {a: 1, a: 2}}", "'a' occurs twice"),
        (b"name: [", "YAML"),
        (b"name: !!python/object/apply:os.getcwd []", "constructor"),
        (b"name: 2020-99-99", "month must be in 1..12"),
        (b"\xff\xfe\x00", "YAML"),
        (b"? [a]\n: b", "YAML"),
        (b"[" * 1000, "YAML"),
        (b"", "is None"),
        (b"- a", "is ['a']"),
        (b"000: a", "is {0: 'a'}"),
    ],
)
def test_what_is_no_card(tmp_path: Path, text: bytes, reason: str) -> None:
    path = tmp_path / "card.yml"
    path.write_bytes(text)
    with pytest.raises(ValueError) as caught:
        cards.load(path)
    assert str(caught.value).startswith(str(path)) and reason in str(caught.value)
    assert "\n" not in str(caught.value)


def test_what_is_not_there(tmp_path: Path) -> None:
    with raises_about("'REDS' builtin-test youhq40 reds4-bi .yaml"):
        cards.load("REDS")
    with pytest.raises(FileNotFoundError):
        cards.load(tmp_path / "nowhere.yaml")


@pytest.mark.parametrize("folder", ["oasis/assets/cards", "datasets", "site-packages/oasis/assets/cards"])
def test_cards_are_found_in_each_kind_of_installation(folder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cards.sysconfig, "get_path", lambda name: str(tmp_path / "site-packages"))
    monkeypatch.setattr(cards, "__file__", str(tmp_path / "oasis" / "data" / "cards" / "__init__.py"))
    with raises_about("cards installation", FileNotFoundError):
        cards.card_names()
    packed = tmp_path / folder
    packed.mkdir(parents=True)
    (packed / "reds4.yaml").write_bytes((FOLDER / "reds4.yaml").read_bytes())
    assert cards.card_names() == ["reds4"]
    assert cards.load("reds4").clips.count == 4


@given(keys=st.sampled_from(sorted((keys for keys in leaves(LITTLE) if isinstance(keys[-1], str)), key=str)))
def test_every_field_is_needed(tmp_path_factory: pytest.TempPathFactory, keys: tuple[Any, ...]) -> None:
    optional = "note" in keys or keys[0] == "recipes" or (keys[0] == "protocol_classic" and len(keys) > 1)
    path = store(tmp_path_factory.mktemp("cards"), changed(keys))
    if optional:
        cards.load(path)
    else:
        with pytest.raises(ValueError, match="required") as caught:
            cards.load(path)
        assert f"{path}: field {spoken(keys)!r} is missing" in str(caught.value)


@given(
    keys=st.sampled_from(sorted(leaves(LITTLE), key=str)),
    value=st.sampled_from([-1, 2.5, True, "", "\n", ["x", 1], [[]], {"x": 1}, math.inf]),
)
def test_a_wrong_type_is_refused_by_its_field(
    tmp_path_factory: pytest.TempPathFactory, keys: tuple[Any, ...], value: Any
) -> None:
    path = store(tmp_path_factory.mktemp("cards"), changed(keys, value))
    if (keys, value) in [(("anchors", 0, "value"), -1), (("anchors", 0, "value"), 2.5)] or (
        keys == ("has_gt",) and value is True
    ):
        cards.load(path)
    else:
        with pytest.raises(ValueError) as caught:
            cards.load(path)
        assert str(caught.value).startswith(f"{path}: field '{spoken(keys[:1])}")
