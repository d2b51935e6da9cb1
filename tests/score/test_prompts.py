"""Several videos of one prompt are no more clips than one."""

import pytest
from messages import assert_mentions

from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.score import verdict


@pytest.mark.parametrize(
    ("clips", "count"),
    [
        (["a boat-0", "a boat-1", "a 3-legged dog-0", "a 3-legged dog-1"], 2),
        (["a boat-0", "a boat-1", "a dog-0"], 2),
        (["video-0", "video-1", "video-2"], 0),
        (["a boat-0", "a dog-0"], 0),
        (["a boat-0", "a boat-1", "a dog-0", "a cat"], 0),
        (["2026-12-24", "2026-12-25", "2026-11-03"], 0),
    ],
)
def test_prompts_are_found_in_the_names_of_vbench_alone(clips, count):
    assert len(set(verdict.find_prompts(clips).values())) == count


def compare(folder, name, against):
    for run, worse in (("base", 0.0), ("fast", 0.0001)):
        rows = [
            Score(
                method=run,
                dataset="own",
                clip=name.format(prompt=number // 5, seed=number % 5),
                measure="lpips@alex",
                version=1,
                status="ok",
                value=0.2 + worse * (number % 3),
                frames=3,
                align="none",
                output_sha256=f"{run}{number}",
                reference_sha256=f"reference{number}",
                reason="",
            )
            for number in range(25)
        ]
        tables.write_rows(folder / f"{run}.csv", Score, rows, {})
    files = folder / "base.csv", folder / "fast.csv"
    return verdict.compare_score_files(*files, names=("dense", "sparse"), margins={}, against=against, ours=True)


def test_five_seeds_of_five_prompts_do_not_show_that_a_variant_is_the_same(tmp_path):
    seeds = compare(tmp_path, "prompt {prompt}-{seed}", "repeat")
    assert (seeds.answer, seeds.verdicts[0].clips) == ("cannot tell", 5)
    assert_mentions(seeds.reasons[0].text, "25 videos 5 prompts")
    assert compare(tmp_path, "prompt {prompt}{seed}", "repeat").answer == "same"
    assert compare(tmp_path, "prompt {prompt}-{seed}", "truth").answer == "same"
