"""Whether clips carry a lead: against SciPy's paired test, simulations, and a table of sample sizes."""

import math
from pathlib import Path

import numpy as np
import pytest
from messages import assert_mentions, raises_about
from scipy import stats

from oasis.score import significance, verdict

MEASURED = Path(__file__).parents[2] / "reports" / "results" / "measured"


@pytest.mark.parametrize("clips", [3, 4, 10, 40])
@pytest.mark.parametrize(("metric", "sign"), [("psnr@y", 1), ("lpips@alex", -1)])
def test_two_methods_are_tested_as_by_scipy(clips, metric, sign):
    random = np.random.default_rng(clips)
    for shift in (0.1, 1.0, 4.0):
        one = random.normal(size=clips)
        two = one + random.normal(shift, size=clips)
        lead = significance.lead_significance(metric, {"one": one, "two": two})
        test = stats.ttest_rel(sign * two, sign * one)
        assert lead.first == ("two" if test.statistic > 0 else "one")
        assert lead.carried == (test.pvalue < 0.05)
        bounds = sorted(np.sign(test.statistic) * np.array(test.confidence_interval()))
        assert [lead.low, lead.high] == pytest.approx(bounds)


def test_a_third_method_that_cannot_be_distinguished_from_the_first_is_named():
    values = {"steady": [29.8, 29.79, 29.81, 29.8], "best": [30.0] * 4, "wild": [27.0, 32.0, 28.0, 31.0]}
    lead = significance.lead_significance("psnr@y", values)
    assert (lead.first, lead.second, lead.rivals, lead.carried) == ("best", "wild", ("wild",), False)
    assert all(part in str(lead) for part in ("0.500 dB (-3.288 to 4.288)", "not significant", "about 180"))
    del values["wild"]
    assert "0.200 dB (0.187 to 0.213); significant" in str(significance.lead_significance("psnr@y", values))


@pytest.mark.parametrize("methods", [2, 3, 8])
def test_the_best_of_equal_methods_is_rarely_significant(methods):
    random = np.random.default_rng(0)
    values = random.normal(size=(20_000, methods, 6)) * np.geomspace(0.3, 3, methods)[:, None]
    best = values[np.arange(len(values)), values.mean(axis=2).argmax(axis=1)]
    significant = significance.p_values(best[:, None] - values) < 0.05
    assert (significant.sum(axis=1) == methods - 1).mean() < 0.055


@pytest.mark.parametrize(("lead", "clips"), [(0.2, 199), (0.5, 34), (0.8, 15), (1.0, 10), (2.0, 5), (9.0, 3)])
def test_clips_for_a_lead_are_those_of_tables_of_the_paired_test(lead, clips):
    assert significance.clips_for_lead(lead, 1.0) == clips


def test_so_many_clips_detect_a_true_lead_in_four_of_five_cases():
    differences = np.random.default_rng(0).normal(0.3, 1.1, (4000, significance.clips_for_lead(0.3, 1.1)))
    assert (significance.p_values(differences) < 0.05).mean() == pytest.approx(0.8, abs=0.02)
    assert all(significance.clips_for_lead(lead, 1.0) for lead in np.geomspace(0.03, 20, 200))
    assert significance.clips_for_lead(0.001, 1.0) is None


@pytest.mark.parametrize(
    ("one", "two", "carried", "message"),
    [
        ([30.0], [20.0], False, "at least 3 clips"),
        ([30.0, 31.0], [20.0, 21.0], False, "at least 3 clips"),
        ([30.0, 31.0, 32.0], [30.0, 31.0, 32.0], False, "have the same mean"),
        ([30.0, 31.0, 32.0], [29.0, 30.0, 31.0], True, "1.00 dB (1.00 to 1.00)"),
        ([math.inf, 31.0, 32.0], [29.0, 30.0, 31.0], False, "infinite"),
        ([30.0, 31.0, 32.003], [30.0, 31.0, 32.0], False, "by 0.00100 dB"),
    ],
)
def test_edges_get_a_message(one, two, carried, message):
    lead = significance.lead_significance("psnr@y", {"one": one, "two": two})
    assert lead.carried == carried
    assert message in str(lead)


def test_where_zero_is_ideal_the_nearer_method_leads():
    values = {"far": [-3.0, 3.1, -3.2], "near": [0.1, -0.2, 0.1]}
    lead = significance.lead_significance("ewarp_excess@dis-full-occ-x1000", values)
    assert (lead.first, lead.carried) == ("near", True)


@pytest.mark.parametrize("values", [{"a": [1.0]}, {"a": [1.0], "b": [1.0, 2.0]}, {"a": [1.0], "b": [math.nan]}])
def test_methods_without_the_same_clips_are_rejected(values):
    with raises_about("significance methods clips"):
        significance.lead_significance("psnr@y", values)


def test_score_files_get_a_message_for_each_metric():
    paths = {name: MEASURED / f"{name}-vid4-bi.csv" for name in ("bicubic", "imdn", "basicvsr-vimeo90k-bi")}
    (psnr,) = (line for line in significance.describe_leads(paths) if line.startswith("psnr@y:"))
    assert psnr.startswith("psnr@y: basicvsr-vimeo90k-bi leads imdn by ")
    assert significance.describe_leads({"imdn": paths["imdn"]}) == []
    (refusal,) = significance.describe_leads(paths | {"other": MEASURED / "imdn-builtin-test.csv"})
    assert_mentions(refusal, "bicubic other comparable")


def test_a_plan_without_pilots_takes_the_spread_of_the_family_or_of_the_metric_itself():
    psnr, rgb, technical, fused = significance.plan_leads(
        {"psnr": 0.3, "psnr@rgb-crop4": 0.3, "dover@technical": 0.01, "dover@fused": 0.01}
    )
    assert psnr.fewest < psnr.clips == rgb.clips == significance.clips_for_lead(0.3, psnr.spread) < psnr.most
    assert_mentions(str(psnr), f"psnr@y 0.3 {psnr.clips} {psnr.fewest}")
    assert technical.spread < fused.spread


def pilot(first, second):
    files = (MEASURED / f"{name}.csv" for name in (first, second))
    return verdict.compare_score_files(*files, names=("one", "two"), margins={"psnr": 0.3})


def test_a_plan_with_a_pilot_takes_its_spread():
    (near,) = significance.plan_leads({"psnr": 0.3}, [pilot("imdn-vid4-bi", "rlfn-vid4-bi")])
    (far,) = significance.plan_leads({"psnr": 0.3}, [pilot("imdn-vid4-bi", "basicvsr-vimeo90k-bi-vid4-bi")])
    assert far.spread == pytest.approx((2.4183 - 1.8352) * 2 / stats.t.ppf(0.975, 3), abs=1e-4)
    assert near.clips < far.clips
    assert "between one and two" in str(far)


@pytest.mark.parametrize(
    ("claimed", "second", "message"),
    [
        ({"psnr": 0.0}, None, "psnr is 0"),
        ({"gmsd": 0.1}, None, "unknown.*psnr"),
        ({"niqe": 0.1}, "rlfn-vid4-bi", "niqe.*one and two.* 3 clips"),
        ({"psnr": 0.1}, "rlfn-builtin-test", "not comparable"),
    ],
)
def test_plans_that_cannot_be_made_say_why(claimed, second, message):
    with pytest.raises(ValueError, match=message):
        significance.plan_leads(claimed, [pilot("imdn-vid4-bi", second)] if second else [])
