"""Find the output of each clip in a folder, under the names and in the layouts that published scripts use.

This is the one matcher of `oasis score` and `oasis bench`. Where a file may be something else, it raises an error.
"""

import contextlib
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from unicodedata import normalize

from oasis.data import clips
from oasis.data.pairs import ONLY_GT_WORDS, words_of
from oasis.data.video import folders
from oasis.data.video.entries import visible_entries
from oasis.data.video.source import clip_info
from oasis.errors import UserError

_BY_RULE, _BY_NAME, _UNNAMED = range(3)
_FORMAT_WORD = re.compile(r"(frame|image|img|png|video|mp4|preview|out|output|result)s?")
_MACROBLOCK = 16
LOSSLESS = ("ffv1", "ffvhuff", "huffyuv", "png", "bmp", "tiff", "rawvideo", "utvideo")


def find_outputs(folder: Path, above: tuple[Path, ...] = ()) -> Iterator[Path]:
    """Yield the videos and folders of frames at or below a path, including frames that lie next to a video."""
    if clips.is_clip(folder) or (not above and folder.is_file()):
        yield folder
    elif folder.is_dir() and folder.resolve() not in above:
        entries = visible_entries(folder)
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
        UserError: If a clip has several outputs, an output fits several clips, or the outputs seem to be from
            several runs.
    """
    known = {normalize("NFC", name).replace("/", "-"): name for name in (*others, *names)}
    ranks = defaultdict[str, dict[Path, int]](dict)
    for path in paths:
        rank, matches = _clips_of(folder, path, known.keys(), rules)
        for name in matches:
            if rank == _BY_RULE or ONLY_GT_WORDS.isdisjoint(_version(folder, path, known[name])):
                ranks[known[name]][path] = rank
    chosen: dict[Path, str] = {}
    for name in filter(ranks.__contains__, names):
        path = _choose(folder, name, ranks[name])
        if chosen.setdefault(path, name) != name:
            raise UserError(
                f"{path} is ambiguous: it may be the output of {chosen[path]} or of {name}; say how outputs are named, "
                "as in --names '{clip}_x4'"
            )
    _check_one_run(folder, {path: name for path, name in chosen.items() if ranks[name][path] != _BY_RULE})
    return {name: path for path, name in chosen.items()}


def _check_one_run(folder: Path, chosen: Mapping[Path, str]) -> None:
    """Reject outputs that are named differently, apart from counters, times and sizes in their own names."""
    examples = {}
    for path, name in chosen.items():
        numbers = {word for word in words_of(path.name) if re.fullmatch(r"\d+([xt]\d+)?", word)}
        examples[_version(folder, path, name) - numbers] = path.relative_to(folder).as_posix()
    if len(examples) > 1:
        raise UserError(
            f"{folder} is ambiguous: {' and '.join(list(examples.values())[:6])} may come from different methods; pass "
            "the folder of one, or give --names for each way in which its outputs are named, as in '{clip}_x4'"
        )


def _version(folder: Path, path: Path, name: str) -> frozenset[str]:
    """Return the words of a path that name neither the clip nor a file format."""
    words = Counter(words_of(_name_in(folder, path))) - Counter(2 * words_of(name))  # as in CLIP/CLIP.mp4
    return frozenset(word for word in words if not _FORMAT_WORD.fullmatch(word))


def match_only_output(folder: Path, paths: Collection[Path], name: str, rules: Sequence[str]) -> dict[str, Path]:
    """Like `match_outputs`, where all candidates belong to one clip, whatever they are called."""
    by_rule = {path: _BY_RULE for path in paths if _clips_of(folder, path, [name], rules)[0] == _BY_RULE}
    ranks = by_rule or {
        path: _UNNAMED for path in paths if path == folder or ONLY_GT_WORDS.isdisjoint(_version(folder, path, name))
    }
    return {name: _choose(folder, name, ranks)} if ranks else {}


def _name_in(folder: Path, path: Path) -> str:
    return normalize("NFC", (path.relative_to(folder).parent / clips.clip_name(path)).as_posix())


def _clips_of(folder: Path, path: Path, names: Collection[str], rules: Sequence[str]) -> tuple[int, list[str]]:
    """Return how a path names clips, and which ones."""
    name = _name_in(folder, path)
    parts = name.split("/")
    spans = ["/".join(parts[start:end]) for end in range(len(parts), 0, -1) for start in range(end)]
    relative = path.relative_to(folder).as_posix()
    for span in (relative, path.name, *spans):
        (renamed,) = clips.rename_clips({span: path}, rules)
        if renamed.replace("/", "-") in names and (renamed != span or (span == name and "{clip}" in rules)):
            return _BY_RULE, [renamed.replace("/", "-")]
    if exact := [span.replace("/", "-") for span in spans if span.replace("/", "-") in names]:
        return _BY_NAME, exact[:1]
    inside = [clip for clip in names if _contains(name, clip)]
    return _BY_NAME, [clip for clip in inside if sum(_contains(other, clip) for other in inside) == 1]


def _replace_name(text: str, name: str, replacement: str) -> str:
    """Replace a name wherever it has no letter or digit next to it."""
    return re.sub(rf"(?<![^\W_]){re.escape(name)}(?![^\W_])", replacement, text)


def _contains(text: str, name: str) -> bool:
    return name in text and _replace_name(text, name, "") != text


def _choose(folder: Path, name: str, ranks: Mapping[Path, int]) -> Path:
    """Return the only output of a clip, in the best of the formats in which it was written."""
    best = min(ranks.values())
    paths = [path for path, rank in ranks.items() if rank == best]
    versions = {_version(folder, path.parent if path.parent in ranks else path, name) for path in paths}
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
    infos = {path: clip_info(path) for path in paths}
    thumbnails = {path.parent for path in paths if infos.get(path.parent, infos[path]).frames < infos[path].frames}
    paths = [path for path in paths if path not in thumbnails]
    lossless = [path for path in paths if not is_lossy(infos[path].decoder)] or paths
    best = [path for path in lossless if path.is_dir()] or lossless
    first = infos[best[0]]
    is_whole = all(info.frames <= first.frames and info.width < first.width + _MACROBLOCK for info in infos.values())
    return best if is_whole else paths


def is_lossy(decoder: str) -> bool:
    """Return whether a decoder, as named by `source.Info`, belongs to a lossy format."""
    return not any(word in LOSSLESS for word in re.split(r"\W+", decoder.lower()))


def has_lost_detail(path: Path, decoder: str = "") -> bool:
    """Return whether a clip is lossily compressed; False if it is unreadable. `decoder` saves opening it.

    x264 with -crf 0, as in DOVE's videos, is not. It stores its options in the first frame.
    """
    try:
        if not is_lossy(decoder or clip_info(path, frames=1).decoder):
            return False
        if not path.is_file():
            return True
        with path.open("rb") as file:
            return re.search(rb"x264 - core .* rc=cqp .*qp=0\b", file.read(65536)) is None
    except (OSError, ValueError):  # scoring reports that
        return False
