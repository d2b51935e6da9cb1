"""Input files for the examples of docs/datasets.md."""

import shutil

from user_files import ROOT, clips, copy_of_set

WORDS = {"NAME": "udm10"}
FILES = {
    "DIR": copy_of_set("udm10"),
    "GT": copy_of_set("vid4"),
    "IN": clips,
    "my_clips.yaml": lambda path: shutil.copy(ROOT / "datasets" / "udm10.yaml", path),
}
