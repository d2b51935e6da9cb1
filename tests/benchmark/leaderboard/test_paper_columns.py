"""Columns as papers name them, and costs as papers print them."""

import pytest

from oasis.benchmark.leaderboard.columns import metric_columns
from oasis.benchmark.leaderboard.reported_rows import read_reported
from oasis.errors import UserError
from oasis.score import registry

RAFT = "ewarp@dove-released-half-occ-x1000"
DIS = "ewarp@dis-output-full-occ-x1000"


def test_only_protocols_with_the_papers_raft_are_labelled_ewarp():
    for metric in registry.METRICS.values():
        assert ("E*warp" in metric.label) == ("raft_things_official" in metric.weights)


@pytest.mark.parametrize("others", [[], ["psnr@y"]])
def test_both_warping_errors_get_a_column(others):
    labels = {column.key: column.name for column in metric_columns([RAFT, DIS, *others], None)}
    assert (labels[RAFT], labels[DIS]) == ("E*warp", "Warping error")


def test_the_profile_shows_all_columns_of_doves_paper():
    columns = metric_columns(registry.parse_names("dove-paper"), None)
    labels = {column.name.split()[0] for column in columns}
    assert labels == {"PSNR", "SSIM", "LPIPS", "DISTS", "CLIP-IQA", "FasterVQA", "DOVER", "E*warp"}


def test_a_custom_metric_does_not_take_the_label_of_its_namesake():
    columns = metric_columns(["niqe@own-blind", "niqe@pyiqa"], None)
    assert [column.name for column in columns] == ["NIQE", "niqe (custom)"]


def read(folder, header, cells):
    (folder / "reported.csv").write_text(f"method,{header}\nA,{cells}\n")
    return read_reported(folder / "reported.csv")[0].values


@pytest.mark.parametrize(
    ("header", "cells", "parameters", "flops"),
    [
        ("params_m,flops_g", "6.3M,752G", "6.3", "752"),
        ("Params,FLOPs", "6.30 M,752 GFLOPs", "6.30", "752"),
        ("#Param.,GFLOPs", "317K,19.70", "0.317", "19.70"),
        ("Parameters (B),FLOPs (T)", "1.3,2.50", "1300", "2500"),
        ("Params (M),FLOPs (G)", "5.8B,950M", "5800", "0.950"),
        ("Params (K),FLOPs", '894,"1,031.4G"', "0.894", "1031.4"),
    ],
)
def test_reported_costs_are_converted_to_the_units_of_the_table(tmp_path, header, cells, parameters, flops):
    assert read(tmp_path, header, cells) == {"params_m": parameters, "flops_g": flops}


def test_reported_metrics_may_have_the_papers_names(tmp_path):
    assert read(tmp_path, "E*warp,CLIP-IQA", "1.77,0.51") == {RAFT: "1.77", "clipiqa": "0.51"}


@pytest.mark.parametrize(
    ("header", "cells"),
    [("params", "6.3"), ("params_m", "24MB"), ("psnr", "30M"), ("flops", '"1,031G"'), ("params,params_m", "1M,1")],
)
def test_ambiguous_costs_are_rejected(tmp_path, header, cells):
    with pytest.raises(UserError, match=header):
        read(tmp_path, header, cells)
