from oasis.score import registry
from oasis.score.metrics import costs


def test_every_metric_costs_more_for_larger_frames():
    for name in (*registry.METRICS, "psnr@y-crop4", "niqe@basicsr-3f", "mine@own-blind", "unknown"):
        assert 0 < costs.memory(name, 100, 720, 1280) < costs.memory(name, 100, 1440, 2560), name


def test_only_metrics_of_whole_clips_need_memory_for_every_frame():
    assert costs.memory("mine@own", 1000, 720, 1280) == costs.memory("mine@own", 1, 720, 1280)
    assert costs.memory("mine@own-clip", 1000, 720, 1280) > 1000 * 720 * 1280 * 3 * 4


def test_rafts_correlation_volume_is_counted():
    volume = 4 * (1440 // 8 * 2560 // 8) ** 2
    assert costs.memory("ewarp@lai-full-occ-x1000", 2, 1440, 2560) > 2 * volume
    assert volume / 8 < costs.memory("ewarp@dove-released-half-occ-x1000", 2, 1440, 2560) < volume / 2
