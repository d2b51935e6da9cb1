"""Run the examples of the README and the docs as typed: in an empty folder, in order, on small inputs.

One page: `python -m pytest tests/documents -m slow -k metrics_page -s`. page_examples.py says what an example is
and how to mark one, user_files.py what readers bring, small_world/sitecustomize.py what is smaller here than at home.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from empty_folder import Machine, Reader
from page_examples import REASONS, ROOT, page_name, page_paths, read_page

from oasis.data import weights

PAGES = {page_name(path): read_page((ROOT / path).read_text(encoding="utf-8")) for path in page_paths()}
LONG_PAGES = ("benchmarks_page", "reports_studies_ablations_page")
"""Pages whose studies take minutes. Their scripts and commands have tests of their own."""


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.exhaustive] if name in LONG_PAGES else [])
        for name, page in PAGES.items()
        if any(map(page.runs, page.examples))
    ],
)
def test_examples_run(name: str, machine: Machine, published: Callable[..., Path], tmp_path: Path) -> None:
    reader = Reader(machine, name, tmp_path)
    (tmp_path / "weights").mkdir()
    for weight in reader.material.weights:
        published(weight)
        shutil.copy(weights.find_weights(weight), tmp_path / "weights")
    if failures := reader.follow(PAGES[name]):
        pytest.fail("\n\n".join([f"{len(failures)} examples failed in {reader.folder}", *failures]), pytrace=False)


@pytest.mark.slow
def test_a_reader_notices_what_fails(machine: Machine, tmp_path: Path) -> None:
    page = read_page(FAULTY_PAGE)
    failures = Reader(machine, "faulty_page", tmp_path).follow(page)
    assert [failure.partition("\n")[0] for failure in failures] == [
        "line 12: python ends.py 3",
        "line 13: oasis route missing.csv",
        "line 23: print(unknown)",
    ]
    assert "status 3, not 0:\nlast words of ['3']" in failures[0]
    assert "NameError" in failures[2]
    assert (tmp_path / "folder" / "seen.txt").read_text() == "video.mp4 kept"


FAULTY_PAGE = """<!-- saved as `ends.py` -->
```python
import sys
print("last words of", sys.argv[1:], file=sys.stderr)
sys.exit(int(sys.argv[1]))
```
<!-- status 1 `ends.py 1`: bad news -->
<!-- not run `ends.py 4`: takes hours -->
<!-- run `ends.py $NONE` with `0`: takes minutes -->
```bash
python ends.py 1 # a comment
python ends.py 3
oasis route missing.csv
python ends.py 4
python ends.py $NONE
ls video.mp4 | tr '\\n' ' ' > seen.txt
```
`oasis train` is a name, `oasis route --rule` a part.
```python
word = "kept"
```
```python
print(unknown)
```
```python
with open("seen.txt", "a") as file:
    file.write(word)
```
"""


def test_examples_are_found_in_the_readers_order() -> None:
    page = read_page(
        "| Command | Example |\n|---|---|\n| `oasis harm` | `oasis frontier`, `oasis score A B` |\n\n"
        "`oasis score A B` again, `oasis train ...`, `oasis degrade A B`.\n\n"
        "```yaml\n- run: |\n    oasis fetch \\\n      lpips\n```\n\n```\nwhat it prints\n```\n"
    )
    assert [(example.line, example.text, example.in_sentence) for example in page.examples] == [
        (3, "oasis frontier", False),
        (3, "oasis score A B", False),
        (5, "oasis degrade A B", True),
        (8, "oasis fetch lpips", False),
    ]


@pytest.mark.parametrize("name", PAGES)
def test_marks_have_an_example_and_a_reason(name: str) -> None:
    page = PAGES[name]
    for mark in page.marks:
        assert any(mark.text in example.text for example in page.examples), f"no example has `{mark.text}`"
        assert mark.status or mark.reason.startswith(REASONS), f"`{mark.text}`: a reason begins with one of {REASONS}"
    for example in page.examples:
        if example.language == "python":
            compile(example.text, f"{name}, line {example.line}", "exec")


def test_few_examples_are_left_out() -> None:
    runs = [
        page.runs(example)
        for page in PAGES.values()
        for example in page.examples
        if not any(mark.reason.startswith("installs") for mark in page.marks_of(example))
    ]
    assert runs.count(False) <= 0.28 * len(runs)
