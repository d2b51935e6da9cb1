"""Values as people type them, and tables as papers and spreadsheets have them."""

from pathlib import Path

import pytest

from oasis.score.explain.reported import read_reported_values

CLIPS = ["calendar", "city"]


def read(text: str) -> dict[tuple[str, str], tuple[float, float]]:
    reported, _ = read_reported_values(text, CLIPS, "BasicVSR")
    return {(item.clip, item.family): (round(item.value, 9), item.unit) for item in reported}


@pytest.mark.parametrize(
    "text",
    [
        "psnr=27.24,ssim=0.8251",
        "PSNR=27.24 dB, SSIM=82.51%",
        "psnr=27,24;ssim=0,8251",
        "psnr=27,24,ssim=,8251",
        "ssim=27.24,psnr=0.8251",
        "psnr=27.24 ssim=82.51",
    ],
)
def test_values_are_read_however_they_are_written(text: str) -> None:
    assert read(text) == {("", "psnr"): (27.24, 0.01), ("", "ssim"): (0.8251, pytest.approx(0.0001))}


def test_digits_are_evidence_and_kept() -> None:
    assert read("psnr=27.20,calendar:psnr=22.1") == {("", "psnr"): (27.2, 0.01), ("calendar", "psnr"): (22.1, 0.1)}


EXPECTED = {
    ("calendar", "psnr"): (22.13, 0.01),
    ("calendar", "ssim"): (0.7, 0.1),
    ("city", "psnr"): (26.1, 0.1),
    ("city", "ssim"): (0.81, 0.01),
    ("", "psnr"): (24.12, 0.01),
    ("", "ssim"): (0.75, 0.01),
}


@pytest.mark.parametrize(
    "table",
    [
        "clip,PSNR,SSIM\ncalendar,22.13,0.7\ncity,26.1,0.81\naverage,24.12,0.75\n",
        '\ufeffClip;PSNR (dB);SSIM\r\n"Calendar";"22,13";0,7\r\ncity;26,1;0,81\r\nMean;24,12;0,75\r\n',
        'clip,psnr,ssim\n"calendar","22,13","0,7"\ncity,"26,1","0,81"\nAvg.,"24,12","0,75"\n',
        "Method\tcalendar\tcity\tAverage\nEDVR\t1/0.1\t2/0.2\t3/0.3\nBasic-VSR\t22.13/0.7\t26.1/0.81\t24.12/0.75\n",
        "clip,measure,value\n" + "".join(f"{clip},{name},{value}\n" for clip, name, value in [
            ("calendar", "psnr", "22.13"), ("calendar", "ssim", "0.7"), ("city", "psnr", "26.1"),
            ("city", "ssim", "0.81"), ("", "psnr", "24.12"), ("", "ssim", "0.75"),
        ]),
    ],
)  # fmt: skip
def test_tables_of_papers_and_spreadsheets(table: str, tmp_path: Path) -> None:
    (tmp_path / "table.csv").write_text(table, encoding="utf-8", newline="")
    assert read(str(tmp_path / "table.csv")) == EXPECTED


@pytest.mark.parametrize(
    ("table", "problem"),
    [
        ("Method,PSNR\nEDVR,27.35\nTOF,25.89\n", "'BasicVSR'.*--method.*EDVR, TOF"),
        ("clip,psnr\ncalendar,22\ndog,3\n", "'dog'.*calendar, city"),
        ("a,b\n1,2\n", r"columns \(b\)"),
        ("", "is empty"),
        ("clip,psnr\ncalendar,2x\n", "psnr is '2x'"),
    ],
)
def test_tables_that_say_too_little_are_rejected(table: str, problem: str, tmp_path: Path) -> None:
    (tmp_path / "table.csv").write_text(table, encoding="utf-8")
    with pytest.raises(ValueError, match=problem):
        read(str(tmp_path / "table.csv"))


@pytest.mark.parametrize("text", ["psnr", "psnr=", "=3", "psnr=1,psnr=2", "ssim=825.1", "psnr=nan"])
def test_lists_that_say_nothing_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="--printed"):
        read(text)


@pytest.mark.parametrize(
    ("table", "dataset"),
    [
        ("Method,Params (M),REDS4 (RGB),Vid4 (Y)\nEDVR,3.3,30.5/0.87,27.1/0.82\nmine,6.3,31.42/0.89,{}\n", "Vid4"),
        ("Method,Vid4 BI,Vid4 BD\nmine,27.96/0.8553,{}\n", "vid4-bd"),
        ("Method,Vid4,,UDM10,\n,PSNR,SSIM,PSNR,SSIM\nmine,27.24,0.8251,39.96,0.9694\n", "vid4-bi"),
        ("Method,average\nmine,{}\n", "gt"),
    ],
)
def test_of_a_table_of_test_sets_the_one_that_is_scored_is_read(tmp_path: Path, table: str, dataset: str) -> None:
    path = tmp_path / "table.csv"
    path.write_text(table.format("27.24/0.8251"), encoding="utf-8")
    reported, _ = read_reported_values(str(path), ["calendar"], "mine", dataset)
    assert list(map(str, reported)) == ["psnr 27.24", "ssim 0.8251"]


@pytest.mark.parametrize(("dataset", "message"), [("gt", "Vid4 BI, Vid4 BD"), ("vid4", "keep only one")])
def test_a_test_set_is_never_guessed(tmp_path: Path, dataset: str, message: str) -> None:
    path = tmp_path / "table.csv"
    path.write_text("Method,Vid4 BI,Vid4 BD\nmine,27.24/0.8251,27.96/0.8553\n", encoding="utf-8")
    with pytest.raises(ValueError, match=message):
        read_reported_values(str(path), ["calendar"], "mine", dataset)
