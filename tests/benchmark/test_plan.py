"""Plans and forecasts at the size of VideoLQ. The machines are simulated: their resources are only declared."""

from dataclasses import replace

import pytest
from messages import assert_mentions

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.planning.forecast import PlanForecast
from oasis.benchmark.planning.plan import Inference, Item, Settings, make_plan
from oasis.core.runs import limits
from oasis.core.runs.placement import Resources
from oasis.score import registry

RAFT = "ewarp@lai-output-full-occ-x1000"
GB = 10**9
LAPTOP = Resources(workers=2, cpus=2, memory=8 * GB)
SERVER = Resources(workers=64, cpus=64, memory=512 * GB, gpus=tuple("01234567"), gpu_memory=24 * GB)
ITEM = Item(
    dataset="videolq",
    method="a",
    clip="0",
    size=InputSize(100, 360, 640),
    frames=range(100),
    inference=Inference(seconds=0.01, memory=GB),
    metrics=registry.parse_names("clipiqa@dove-every10,ewarp@dis-output-full-occ-x1000,sharpness"),
)


SUPPLIED = replace(ITEM, size=InputSize(100, 180, 320), has_gt=True, inference=None, metrics=("lpips@alex",))


def forecast(resources, clips=50, item=ITEM, methods="abc", **options):
    items = [replace(item, method=str(method), clip=str(clip)) for method in methods for clip in range(clips)]
    device = "cuda" if resources.gpus else "cpu"
    settings = Settings(
        resources=resources, device=device, workers=resources.workers, threads=resources.cpus, **options
    )
    return PlanForecast(make_plan(items, settings), settings, resources)


def moments(planned):
    """Return the jobs that run together, whenever one starts. Every job must follow its predecessors."""
    running, ended, together = set(), set(), []
    for _, job, change in planned.simulate({}):
        assert ended.issuperset(job.after)
        if change > 0:
            running.add(job)
            together.append(set(running))
        else:
            running.discard(job)
            ended.add(job)
    assert ended == set(planned.jobs)
    return together


@pytest.mark.parametrize("memory", [48, 512])
def test_simulated_8_gpus_and_64_cores_are_all_used_within_the_memory(memory):
    together = moments(forecast(replace(SERVER, memory=memory * GB), clips=70, methods="ab"))
    counts = [(sum(job.needs.gpu for job in jobs), sum(not job.needs.gpu for job in jobs)) for jobs in together]
    gpus, cpus = max(counts)
    assert gpus == 8 and (cpus == 56 if memory == 512 else 8 < cpus < 56)
    assert max(sum(job.needs.memory for job in jobs) for jobs in together) <= memory * GB


def test_simulated_inference_shares_64_cores():
    cpus = replace(SERVER, gpus=())
    assert max(sum(job.kind == "upscale" for job in jobs) for jobs in moments(forecast(cpus))) == 8


@pytest.mark.parametrize("common", [False, True])
def test_memory_and_disk_do_not_grow_with_the_clips_if_outputs_are_deleted(common):
    few, many = (forecast(LAPTOP, clips, deletes_outputs=True, common=common).estimate() for clips in (6, 60))
    assert many.memory == few.memory and many.disk == pytest.approx(few.disk)
    assert many.seconds == pytest.approx(10 * few.seconds, rel=0.1)
    assert forecast(LAPTOP, 60, common=common).estimate().disk > 30 * many.disk


def outputs_per_job(resources, clips, item=SUPPLIED, methods="abc"):
    return [1 + len(job.others) for job in forecast(resources, clips, item, methods).jobs if job.kind == "score"]


def test_outputs_are_scored_together_as_far_as_all_cores_stay_busy():
    assert outputs_per_job(LAPTOP, clips=2) == [3, 3]
    assert outputs_per_job(LAPTOP, clips=1) == [2, 1]
    assert outputs_per_job(replace(SERVER, gpus=()), clips=4) == [1] * 12
    assert outputs_per_job(SERVER, clips=8) == [3] * 8


@pytest.mark.parametrize("workers", [1, 16])
@pytest.mark.parametrize(("gpus", "seconds"), [((), 0.02), (("0",), 0.02), (("0",), 5)])
def test_each_method_upscales_all_clips_before_their_outputs_are_scored_together(workers, gpus, seconds):
    resources = replace(SERVER, workers=workers, cpus=workers, gpus=gpus)
    planned = forecast(resources, 40, replace(SUPPLIED, inference=Inference(seconds=seconds)))
    started = [job for _, job, change in planned.simulate({}) if change > 0]
    assert "".join(job.item.method for job in started if job.kind == "upscale") == 40 * "a" + 40 * "b" + 40 * "c"
    assert [1 + len(job.others) for job in started[120:]] == 40 * [3]


def test_slow_methods_on_a_cpu_and_custom_metrics_are_scored_alone():
    assert outputs_per_job(LAPTOP, 2, replace(SUPPLIED, inference=Inference(seconds=0.02))) == [3, 3]
    assert outputs_per_job(LAPTOP, 2, replace(SUPPLIED, inference=Inference(seconds=5))) == [1] * 6
    assert outputs_per_job(LAPTOP, 2, replace(SUPPLIED, metrics=("psnr@y", "mine@own"))) == [1] * 6


@pytest.mark.parametrize(("memory", "together"), [(64, 7), (3.5, 2), (2, 1)])
def test_twenty_methods_share_only_as_much_as_the_memory_allows(memory, together):
    resources = replace(LAPTOP, memory=int(memory * GB))
    counts = outputs_per_job(resources, 2, methods=range(20))
    planned = forecast(resources, 2, SUPPLIED, range(20))
    assert sum(counts) == 40 and max(counts) == together
    assert planned.estimate().memory <= resources.memory and not any(planned.obstacles(GB))


def test_cached_work_costs_nothing():
    assert forecast(LAPTOP, item=replace(ITEM, inference=None, metrics=())).estimate().seconds == 0
    scoring = forecast(LAPTOP, item=replace(ITEM, inference=None)).estimate()
    assert scoring.disk == 0 and 0 < scoring.seconds < forecast(LAPTOP).estimate().seconds


def test_finished_jobs_correct_the_forecast():
    planned = forecast(replace(LAPTOP, workers=1), clips=5)
    before = planned.estimate().seconds
    for job in planned.jobs:
        if job.item.clip == "0":
            planned.finish(job, 3 * job.seconds)
    assert planned.estimate().seconds == pytest.approx(3 * 4 / 5 * before)


def test_what_cannot_fit_is_named_with_a_remedy_but_tried_on_a_gpu():
    def obstacle(resources=LAPTOP, free=1000 * GB, **changes):
        return next(forecast(resources, item=replace(ITEM, **changes)).obstacles(free), None)

    assert obstacle() is None
    assert_mentions(obstacle(inference=Inference(seconds=1, memory=40 * GB)), "memory --tile")
    assert_mentions(obstacle(metrics=(*ITEM.metrics, RAFT)), f"{RAFT} --metrics")
    assert_mentions(obstacle(free=5 * GB), "disk --delete-outputs")
    assert obstacle(SERVER, inference=Inference(seconds=1, memory=40 * GB), metrics=(RAFT,)) is None


@pytest.mark.parametrize("variable", ["SLURM_MEM_PER_NODE", "SLURM_MEM_PER_CPU"])
def test_the_limits_of_a_slurm_job_apply_without_cgroups(variable, monkeypatch):
    monkeypatch.setenv("SLURM_CPUS_PER_TASK", "1")
    monkeypatch.setenv(variable, "1000")
    assert limits.available_cpus() == 1 and limits.available_memory() < 1000 * 2**20
