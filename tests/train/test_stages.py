import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from oasis.core.files.records import Field
from oasis.train import stages
from oasis.train.stages import PRESETS, SCHEDULES, Schedule


@pytest.mark.parametrize("preset", PRESETS.values(), ids=PRESETS)
def test_what_is_written_is_read_again(tmp_path: Path, preset: Any) -> None:
    for plan in (preset.stages, preset.routed):
        stages.write_stages(tmp_path / "stages.json", plan)
        assert stages.read_stages(tmp_path / "stages.json") == plan


@pytest.mark.parametrize(
    ("change", "output"),
    [
        ({"losses": {"vgg": 1.0}}, "field 'stages[1].losses.vgg' is unknown"),
        ({"losses": {}}, "field 'stages[1].losses' is {}"),
        ({"losses": {"pixel": -1}}, "field 'stages[1].losses.pixel' is -1"),
        ({"learning_rate": 30}, "field 'stages[1].learning_rate' is 30"),
        ({"learning_rate": 0}, "field 'stages[1].learning_rate' is 0"),
        ({"steps": 0}, "field 'stages[1].steps' is 0"),
        ({"steps": 2.5}, "field 'stages[1].steps' is 2.5"),
        ({"accumulate": 3}, "field 'stages[1].sizes[0].batch' is 8"),
        ({"trains": "everything"}, "field 'stages[1].trains' is 'everything'; allowed: decoder, transformer, all"),
        ({"trains": "decoder", "losses": {"latent": 1.0}}, "field 'stages[1].losses' is {'latent': 1.0}"),
        ({"sizes": []}, "field 'stages[1].sizes' is []"),
        ({"sizes": 3}, "field 'stages[1].sizes' is 3"),
        (
            {"sizes": [{"batch": 16, "frames": 8, "height": 96, "width": 96}]},
            "'frames': 8, 'height': 96, 'width': 96}; allowed: 4k",
        ),
        ({"sizes": [{"batch": 16, "frames": 9, "height": 96, "width": 90}]}, "allowed: 4k"),
        (
            {"sizes": [{"batch": "16", "frames": 9, "height": 96, "width": 96}]},
            "field 'stages[1].sizes[0].batch' is '16'",
        ),
        ({"name": "pixel"}, "unique name"),
        ({"name": "<b>"}, "field 'stages[1].name' is '<b>'"),
        ({"momentum": 0.9}, "field 'stages[1].momentum' is unknown"),
    ],
)
def test_stages_that_do_not_fit_are_refused_by_name(tmp_path: Path, change: dict[str, Any], output: str) -> None:
    path = tmp_path / "stages.json"
    stages.write_stages(path, PRESETS["tiny"].stages)
    data = json.loads(path.read_text())
    data[1].update(change)
    path.write_text(json.dumps(data))
    with pytest.raises(ValueError, match=r"stages\.json: field 'stages") as caught:
        stages.read_stages(path)
    assert output in str(caught.value)


@pytest.mark.parametrize("text", ["", "{}", "[]", "[3]", "[{}]"])
def test_files_that_hold_no_stages_are_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "s.json").write_text(text)
    with pytest.raises(ValueError, match=r"s\.json"):
        stages.read_stages(tmp_path / "s.json")


def mean(schedule: Schedule) -> float:
    """Return the probability averaged over a run; schedules are only comparable if it is equal."""
    return sum(schedule.probability((step + 0.5) / 1000) for step in range(1000)) / 1000


def test_progressive_is_consistent_first_and_its_controls_see_as_much() -> None:
    progressive, reverse = SCHEDULES["progressive"], SCHEDULES["reversed"]
    assert [progressive.probability(progress) for progress in (0, 0.25, 0.5, 0.75, 1)] == [0, 0, 0, 0.5, 1]
    assert all(
        reverse.probability(progress) == pytest.approx(progressive.probability(1 - progress))
        for progress in (0, 0.1, 0.3, 0.5, 0.9, 1)
    )
    for schedule in (progressive, reverse, SCHEDULES["constant"]):
        assert mean(schedule) == pytest.approx(0.25, abs=1e-6)


@pytest.mark.parametrize("schedule", SCHEDULES.values(), ids=SCHEDULES)
def test_corners_lie_in_the_order_of_progress(schedule: Schedule) -> None:
    corners = [progress for progress, _ in schedule.points]
    assert corners == sorted(corners) and all(0 <= value <= 1 for point in schedule.points for value in point)


@pytest.mark.parametrize("name", ["config", "family", "schedule"])
def test_an_edited_preset_that_does_not_fit_is_refused_by_name(name: str) -> None:
    data = yaml.safe_load(Path(stages.__file__).with_name("presets.yaml").read_text())["tiny"]
    with pytest.raises(ValueError, match=rf"field 'mine\.{name}' is 'small'; allowed: "):
        stages.read_presets({"mine": Field("mine", data | {name: "small"})})
