"""A GPU must reproduce the official value of a metric before it scores."""

from unittest import mock

import pytest

from oasis.score import failed_checks, registry
from oasis.score.metrics import groups
from oasis.score.metrics.meter import Setting


@pytest.mark.parametrize(("error", "checks"), [(0.0, 1), (0.01, 2)])
def test_a_gpu_is_checked_until_it_has_passed(error, checks, tmp_path, monkeypatch):
    name = "lpips@alex"
    measure = mock.Mock(return_value={name: registry.find(name).example.value + error})
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path))
    monkeypatch.setattr("torch.cuda.get_device_name", lambda device: "A100")
    monkeypatch.setattr(groups, "measure_example", measure)
    monkeypatch.setattr(groups, "_make_together", lambda names, *_: names)
    for _ in range(2):
        meters, errors = groups.make_meters([name], Setting(clip="a", frames=1, height=64, width=64, device="cuda"))
        groups._check_on_gpu.cache_clear()  # as in a new process
        assert meters == ([] if error else [name])
        assert isinstance(errors.get(name), failed_checks.FailedCheck) == bool(error)
    assert measure.call_args_list == checks * [mock.call([name], None, "cuda")]
    assert groups.make_meters([name], Setting(clip="a", frames=1, height=64, width=64)) == ([name], {})
