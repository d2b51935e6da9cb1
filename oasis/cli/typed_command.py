"""Find the input and the output among the arguments of a command that follows `--`."""

import contextlib
import shlex
import warnings
from collections.abc import Sequence
from pathlib import Path

from oasis.data import clips

MAX_NAMES = 8
"""How many of a run's clips are named in each row of heads.csv."""


class TypedCommand:
    """A command before it runs. Its input is `data`, or else the first argument that is a clip or a folder of clips.

    Attributes:
        input: The file or folder of that input, if there is one.
        clip: Its only clip, or the first clip of `data`.
        clip_names: The names of its clips, joined by " + ".
    """

    def __init__(self, words: Sequence[str], data: Path | None = None) -> None:
        self._words = words
        self._paths = {index: Path(word.rpartition("=")[2]) for index, word in enumerate(words) if index}
        self._modified = {index: _last_modified(path) for index, path in self._paths.items()}
        self.input = data or next(filter(_clips_in, self._paths.values()), None)
        self._clips = clips.find_clips(data) if data else _clips_in(self.input) if self.input else {}
        self.clip = next(iter(self._clips.values())) if data or len(self._clips) == 1 else None
        self.clip_names = " + ".join(list(self._clips)[:MAX_NAMES])

    def thumbnails(self) -> dict[str, str]:
        """Return the thumbnails of all its clips under `clip_names`, if they can be read."""
        with contextlib.suppress(ValueError, OSError, ImportError):
            found = " ".join(clips.read_clip(name, path, 5).thumbnail for name, path in self._clips.items())
            return {self.clip_names: found} if found else {}
        return {}

    def with_placeholders(self) -> str:
        """Return the command for `--model`, after it has run. Its output is the last argument that it has written to.

        A placeholder whose argument was not found is appended in a form that the user has to edit.
        """
        written = [index for index, path in self._paths.items() if _last_modified(path) != self._modified[index]]
        read = [index for index, path in self._paths.items() if path == self.input]
        words = [shlex.quote(word) for word in self._words]
        output = "{output}"
        if written and self._paths[written[-1]].is_file():
            output += shlex.quote(f"/output{self._paths[written[-1]].suffix}")
        for indices, placeholder, name in ((read, self._input_placeholder(), "INPUT"), (written, output, "OUTPUT")):
            if indices:
                option, sign, _ = self._words[indices[-1]].rpartition("=")
                words[indices[-1]] = (shlex.quote(option + sign) if sign else "") + placeholder
            else:
                words.append(f"YOUR_{name}_OPTION {placeholder}")
        return " ".join(words)

    def _input_placeholder(self) -> str:
        are_videos = any(path.is_file() for path in self._clips.values())
        if self.input is None or clips.is_clip(self.input):
            return "{input_video}" if are_videos else "{input}"
        return "{input_videos}" if are_videos else "{input_clips}"


def _clips_in(path: Path) -> dict[str, Path]:
    with contextlib.suppress(ValueError, OSError), warnings.catch_warnings(action="ignore"):
        if clips.is_clip(path) or (path.name and any(map(clips.is_clip, path.iterdir()))):
            return clips.find_clips(path)
    return {}


def _last_modified(path: Path) -> int:
    """Return when a path, or anything up to two levels below it, was last written; 0 if it does not exist."""
    with contextlib.suppress(ValueError, OSError):
        if path.name:
            return max(entry.lstat().st_mtime_ns for entry in (path, *path.glob("*"), *path.glob("*/*")))
    return 0
