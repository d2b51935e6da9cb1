"""The section on pretraining says what its rows give, and its starts are what they are called."""

from pathlib import Path

import keep_pretraining as study
import torch

from oasis.core.files.dataframes import read_csv
from oasis.model.configs import WAN_SMALL
from oasis.model.loading import build
from oasis.model.unshuffle import unshuffle

REPORTS = Path(__file__).parents[3] / "reports"


def test_the_pretrained_start_is_near_z_and_ends_ahead_of_a_random_one_with_every_seed() -> None:
    rows = read_csv(REPORTS / "paper-questions" / "pretraining.csv")
    first = rows[(rows["variant"] == study.DENSE) & (rows["steps"] == 0)]
    assert (first["super-resolution"] < 1.5 * first["z"]).all()
    last = rows[rows["steps"] == 100].pivot_table("super-resolution", "seed", "variant")
    assert len(last) == 3 and (last[study.DENSE] < last[study.RANDOM]).all()
    by_clip = rows[rows["steps"] == 100].pivot_table("super-resolution", "clip", "variant")
    report = (REPORTS / "paper.md").read_text(encoding="utf-8")
    assert f"on {(by_clip[study.DENSE] < by_clip[study.RANDOM]).sum()} of {len(by_clip)} videos" in report
    summary = study.beside_dense(rows).set_index(["variant", "measure", "steps"])
    for variant in (study.RAW, study.RANDOM):
        row = summary.loc[variant, "super-resolution", 100]
        assert f"{row['value']:z.1f} % ({row['low']:z.1f} to {row['high']:z.1f})" in report


@torch.no_grad()
def test_starts_are_what_they_are_called() -> None:
    model = build(WAN_SMALL).requires_grad_(False)
    lq = torch.rand(1, 3, 5, 8, 8)
    folded = unshuffle(lq, model.scale)
    random, raw = (study.starting_model(model, variant, None, 0) for variant in (study.RANDOM, study.RAW))
    torch.testing.assert_close(random.latents(lq), model.skip.estimate(folded))
    torch.testing.assert_close(raw.latents(lq), model.dit(folded, model.condition()))
