"""Find the output of each clip in a folder, under the names and in the layouts that published scripts use."""

import contextlib
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from unicodedata import normalize

from oasis import video
from oasis.benchmark.datasets.discovery import is_lossy
from oasis.data import clips
from oasis.errors import UserError
from oasis.video import folders

_BY_RULE, _WHOLE_NAME, _PATH_COMPONENT, _WITHIN_NAME, _UNNAMED = range(5)
_FORMAT_WORD = re.compile(r"(frame|image|img|png|video|mp4|preview|out|output|result)s?")
_MACROBLOCK = 16


def find_outputs(folder: Path, above: tuple[Path, ...] = ()) -> Iterator[Path]:
    """Yield the videos and folders of frames at or below a path, including frames that lie next to a video."""
    if clips.is_clip(folder) or (not above and folder.is_file()):
        yield folder
    elif folder.is_dir() and folder.resolve() not in above:
        entries = folders.visible_entries(folder)
        if any(map(folders.is_image, entries)) and not clips.photographs_in_folder(folder):
            yield folder
        for entry in entries:
            yield from find_outputs(entry, (*above, folder.resolve()))


def match_outputs(
    folder: Path, paths: Collection[Path], names: Collection[str], rules: Sequence[str], others: Collection[str] = ()
) -> dict[str, Path]:
    """Return the output of each clip that has one.

    Args:
        folder: The folder of all outputs.
        paths: The candidates in it.
        names: The clips.
        rules: See `clips.rename_clips`. They take precedence over the names of the files.
        others: More clips, whose outputs may be there but are not wanted.

    Raises:
        UserError: If a clip has several outputs, or an output fits several clips.
    """
    known = {normalize("NFC", name): name for name in (*others, *names)}
    ranks = defaultdict[str, dict[Path, int]](dict)
    for path in paths:
        rank, matches = _clips_of(folder, path, known.keys(), rules)
        for name in matches:
            ranks[known[name]][path] = rank
    chosen: dict[Path, str] = {}
    for name in filter(ranks.__contains__, names):
        path = _choose(folder, name, ranks[name])
        if chosen.setdefault(path, name) != name:
            raise UserError(
                f"{path} is ambiguous: it may be the output of {chosen[path]} or of {name}; say how outputs are named, "
                "as in --names '{clip}_x4'"
            )
    return {name: path for path, name in chosen.items()}


def match_only_output(folder: Path, paths: Collection[Path], name: str, rules: Sequence[str]) -> dict[str, Path]:
    """Like `match_outputs`, where all candidates belong to one clip, whatever they are called."""
    by_rule = {path: _BY_RULE for path in paths if _clips_of(folder, path, [name], rules)[0] == _BY_RULE}
    return {name: _choose(folder, name, by_rule or dict.fromkeys(paths, _UNNAMED))} if paths else {}


def _name_in(folder: Path, path: Path) -> str:
    return normalize("NFC", (path.relative_to(folder).parent / clips.clip_name(path)).as_posix())


def _clips_of(folder: Path, path: Path, names: Collection[str], rules: Sequence[str]) -> tuple[int, list[str]]:
    """Return how closely a path names clips, and which ones."""
    name = _name_in(folder, path)
    parts = name.split("/")
    spans = ["/".join(parts[start:end]) for end in range(len(parts), 0, -1) for start in range(end)]
    relative = path.relative_to(folder).as_posix()
    for span in (relative, path.name, *spans):
        (renamed,) = clips.rename_clips({span: path}, rules)
        if renamed in names and (renamed != span or (span == relative and "{clip}" in rules)):
            return _BY_RULE, [renamed]
    if name.replace("/", "-") in names:
        return _WHOLE_NAME, [name.replace("/", "-")]
    if exact := [span.replace("/", "-") for span in spans if span.replace("/", "-") in names]:
        return _PATH_COMPONENT, exact[:1]
    inside = [clip for clip in names if _contains(name, clip)]
    return _WITHIN_NAME, [clip for clip in inside if sum(_contains(other, clip) for other in inside) == 1]


def _replace_name(text: str, name: str, replacement: str) -> str:
    """Replace a name wherever it has no letter or digit next to it."""
    return re.sub(rf"(?<![^\W_]){re.escape(name)}(?![^\W_])", replacement, text)


def _contains(text: str, name: str) -> bool:
    return name in text and _replace_name(text, name, "") != text


def _choose(folder: Path, name: str, ranks: Mapping[Path, int]) -> Path:
    """Return the output that names a clip most closely, in the best of the formats in which it was written."""

    def version(path: Path) -> frozenset[str]:
        text = _name_in(folder, path.parent if path.parent in ranks else path)
        words = re.findall(r"[^\W_]+", _replace_name(text, name, " ").lower())
        return frozenset(word for word in words if not _FORMAT_WORD.fullmatch(word))

    best = min(ranks.values())
    paths = [path for path, rank in ranks.items() if rank == best]
    versions = set(map(version, paths))
    if best != _BY_RULE:
        paths = [path for path in ranks if version(path) in versions]
    if len(paths) > 1 and (len(versions) == 1 or best == _UNNAMED):
        with contextlib.suppress(OSError, ValueError):  # an unreadable file leaves the choice to the user
            paths = _without_previews(paths)
    if len(paths) == 1:
        return paths[0]
    if len(versions) > 1:
        paths.sort(key=Path.is_dir)  # so that the example selects frames
    listed = [path.relative_to(folder).as_posix() for path in paths]
    rule = _replace_name(listed[-1], name, "{clip}") if _contains(listed[-1], name) else f"{listed[-1]}={name}"
    raise UserError(
        f"{folder}: the output of {name} is ambiguous: {' or '.join(listed[:6])}; choose one, as in --names '{rule}'"
    )


def _without_previews(paths: Sequence[Path]) -> list[Path]:
    """Drop the thumbnails next to a video, and the videos that show no more than the frames or a lossless file do."""
    infos = {path: video.clip_info(path) for path in paths}
    thumbnails = {path.parent for path in paths if infos.get(path.parent, infos[path]).frames < infos[path].frames}
    paths = [path for path in paths if path not in thumbnails]
    lossless = [path for path in paths if not is_lossy(infos[path].decoder)] or paths
    best = [path for path in lossless if path.is_dir()] or lossless
    first = infos[best[0]]
    is_whole = all(info.frames <= first.frames and info.width < first.width + _MACROBLOCK for info in infos.values())
    return best if is_whole else paths
