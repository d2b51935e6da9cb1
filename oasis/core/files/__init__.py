"""Atomic file and folder writes, folder locks, and protection against overwriting a user's files."""

import contextlib
import errno
import fcntl
import hashlib
import itertools
import os
import re
import secrets
import shutil
import tempfile
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, TextIO

from oasis.core.files import cells
from oasis.errors import UserError

REPLACED = "replaced-"
"""Prefix of the numbered subfolders that hold the results of previous runs."""
_NAME_START = 40  # characters of a name reused in temporary names, to stay within the file name limit
_LARGE_BYTES = 2**22


@contextlib.contextmanager
def replacing_file(path: Path, *, durable: bool = False) -> Iterator[Path]:
    """Yield a temporary path beside `path`; rename it to `path` if the block succeeds, remove it if not.

    The suffix is kept, because codecs and plotting libraries choose their format by it.

    After a power failure, a renamed file may be empty unless it was flushed to the disk first. Flushing takes
    milliseconds, so it is done only for a file that is large, and thus costly to make again, or `durable`.
    """
    path = Path(path)
    prefix = f".{path.stem[:_NAME_START]}."
    temporary = path.with_name(f"{prefix}{secrets.token_hex(4)}{path.suffix}")
    with _name_path_in_errors(path, prefix):
        temporary.touch(exist_ok=False)  # fail before the work if the folder is not writable
        mode = temporary.stat().st_mode
        try:
            yield temporary
            if temporary.stat().st_mode != mode:  # safetensors leaves files that only their owner may read
                temporary.chmod(mode)  # only if needed: chmod fails on some network mounts
            durable = durable or temporary.stat().st_size >= _LARGE_BYTES
            if durable:
                flush_to_disk(temporary)
            temporary.replace(path)
            if durable:
                flush_to_disk(path.parent)
        finally:
            temporary.unlink(missing_ok=True)


@contextlib.contextmanager
def replacing_folder(path: Path, *, durable: bool = False) -> Iterator[Path]:
    """Yield a hidden temporary folder; move its entries into `path` if the block succeeds, remove it if not.

    Existing entries of the same name are replaced one by one; others are kept. Inside a replaced subfolder, files whose
    suffix does not occur among the new files are kept too, because the user must have added them. If one of
    the new files is large, or with `durable`, they are all flushed to the disk first, as in `replacing_file`.
    """
    path = Path(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    prefix = f".{path.name[:_NAME_START]}."
    with _name_path_in_errors(path, prefix):
        # An existing folder may be a link or a mount point, whose parent is on another disk or read-only.
        temporary = Path(tempfile.mkdtemp(prefix=prefix, dir=path if path.is_dir() else path.parent))
        try:
            yield temporary
            durable = _flush_contents(temporary, always=durable)
            path.mkdir(exist_ok=True)
            for entry in sorted(temporary.iterdir()):
                target = path / entry.name
                if target.is_dir() and entry.is_dir():
                    _replace_subfolder(target, entry)
                else:
                    entry.replace(target)
            if durable:
                flush_to_disk(path)
                flush_to_disk(path.parent)
        finally:
            shutil.rmtree(temporary, ignore_errors=True)


def _flush_contents(folder: Path, *, always: bool) -> bool:
    """Flush all that is in a folder if one of its files is large, or `always`. Return whether that was done."""
    entries = [entry for entry in folder.rglob("*") if not entry.is_symlink()]
    if not (always or any(entry.stat().st_size >= _LARGE_BYTES for entry in entries)):
        return False
    for entry in entries:
        flush_to_disk(entry)
    return True


def flush_to_disk(path: Path) -> None:
    """Wait until a file, or the names in a folder, would survive a power failure, if the file system can tell."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except PermissionError:  # a folder may be writable without being readable
        return
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EBADF, errno.ENOSYS, errno.ENOTSUP):
            raise
    finally:
        os.close(descriptor)


def node_name() -> str:
    """Return a short name of this machine, for scratch files on shared disks whose locks hold only per machine."""
    return sha256_of_text(os.uname().nodename)[:8]


def _replace_subfolder(old: Path, new: Path) -> None:
    """Replace a folder by renaming, so that it is never incomplete; keep the user's files in it."""
    written = {path.suffix for path in new.rglob("*") if path.is_file()}
    present = [] if old.is_symlink() else [path for path in old.rglob("*") if path.is_symlink() or path.is_file()]
    if all(path.suffix in written for path in present) and not os.path.ismount(old):
        old.replace(new.with_name(f".{new.name}.old"))
        new.replace(old)
        return
    # The user's files never pass through the temporary folder, which is removed if the program is interrupted.
    for path in present:
        if path.suffix in written:
            path.unlink()
    shutil.copytree(new, old, copy_function=shutil.move, dirs_exist_ok=True)


def first_unused_path(folder: Path, prefix: str = REPLACED) -> Path:
    """Return the first of `folder`/`prefix`1, `folder`/`prefix`2, ... that does not exist."""
    candidates = (folder / f"{prefix}{number}" for number in itertools.count(1))
    return next(path for path in candidates if not path.exists())


def set_aside(folder: Path, paths: Iterable[Path], backup: Path | None = None) -> Path:
    """Move old results into a backup folder instead of overwriting them.

    Args:
        folder: The result folder.
        paths: Files or folders below `folder`. They keep their relative paths; missing ones are skipped.
        backup: The backup folder, by default a new `folder`/replaced-N.

    Returns:
        The backup folder.
    """
    backup = backup or first_unused_path(folder)
    for path in [path for path in paths if os.path.lexists(path)]:
        target = backup / path.relative_to(folder)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(path, target)  # a subfolder may be a link to another disk
    return backup


def link_or_copy(source: Path | str, target: Path | str) -> None:
    """Give a file a second name, or copy it if it is on another file system or on one without hard links."""
    try:
        os.link(os.path.realpath(source), target)
    except OSError:
        shutil.copyfile(source, target)


def write_bytes(path: Path, content: bytes) -> None:
    """Write `content` to `path` atomically."""
    with replacing_file(path) as temporary:
        temporary.write_bytes(content)


def write_text(path: Path, text: str) -> None:
    """Write `text` to `path` as UTF-8, atomically."""
    with replacing_file(path) as temporary:
        temporary.write_text(text, encoding="utf-8")


def write_csv(path: Path, frame: Any, digits: int | None = 6, fingerprint: Mapping[str, Any] | None = None) -> None:
    """Write a pandas DataFrame, `frame`, as `cells.csv_of_rows` does, without its index, atomically.

    Floats get `digits` significant digits, or with None all that they have.
    """
    write_text(path, csv_of_dataframe(frame, digits, fingerprint))


def csv_of_dataframe(dataframe: Any, digits: int | None = 6, fingerprint: Mapping[str, Any] | None = None) -> str:
    """Return the CSV text that `write_csv` writes."""
    columns = []
    for _, column in dataframe.items():
        present = column.notna()
        if digits is not None and column.dtype.kind == "f":
            column = column.map(f"{{:.{digits}g}}".format)
        columns.append(column.astype(object).where(present, None))
    return cells.csv_of_rows([str(name) for name in dataframe], zip(*columns, strict=True), fingerprint)


def existing_path(path: Path | str) -> Path:
    """Return a user-supplied path, or raise FileNotFoundError (with advice for pipes and patterns)."""
    path = Path(path)
    if not path.exists():
        advice = "; pipes are not supported, save the video to a file first" if str(path) == "-" else ""
        if re.search(r"%\d*d|[*?]|##", path.name) and path.parent.is_dir():
            advice = f"; to pass the frames of a clip, pass their folder, {path.parent}"
        raise FileNotFoundError(f"{path}: no such file or folder{advice}")
    return path


def check_file_or_folder(out: Path, *, folder: bool) -> None:
    """Raise UserError if `out` is a pipe, or exists as a file where a folder is needed or vice versa."""
    if str(out) == "-":
        raise UserError("-: writing to a pipe is not supported; pass a file or a folder")
    if out.exists() and out.is_dir() != folder:
        needed, present = ("folder", "file") if folder else ("file", "folder")
        raise UserError(f"{out} is an existing {present}, but the output is a {needed}; choose another path")


def check_overwrite(
    outputs: Iterable[Path],
    inputs: Collection[Path] = (),
    *,
    may_replace: Callable[[Path], bool] = lambda path: False,
    advice: str = "choose another output path",
) -> None:
    """Raise UserError if writing `outputs` would overwrite an input, or a file that `may_replace` does not allow.

    Inputs are recognised through links. A folder with only hidden files counts as empty. An output must not be inside
    an input or contain one.
    """
    present = [path for path in inputs if os.path.exists(path)]  # a link may lead to nothing
    input_ids = set(map(_device_and_inode, present))
    parent_ids = set(map(_device_and_inode, {folder for path in present for folder in path.resolve().parents}))
    written = set[Path]()
    for path in outputs:
        _check_apart_from_inputs(path, input_ids, parent_ids)
        if path in written:
            raise UserError(f"{path} would be written twice; use a separate folder for each output")
        written.add(path)
        if _holds_something(path) and not may_replace(path):
            raise UserError(f"{path} already exists and was not made by this command from this input; {advice}")


def _check_apart_from_inputs(path: Path, input_ids: set[tuple[int, int]], parent_ids: set[tuple[int, int]]) -> None:
    """Raise UserError if `path` is an input, contains one, or is inside one."""
    path_id = _device_and_inode(path) if os.path.exists(path) else None
    advice = "choose another output path"
    if path_id in input_ids:
        raise UserError(f"{path} is both an input and the output, so the input would be lost; {advice}")
    if path_id in parent_ids and path.is_dir():
        raise UserError(f"{path} contains an input; choose another output folder")
    if any(_device_and_inode(folder) in input_ids for folder in path.resolve().parents if os.path.exists(folder)):
        raise UserError(f"{path} is inside an input; {advice}")


def _holds_something(path: Path) -> bool:
    """Return whether there is a file, or a folder with more than hidden files."""
    return os.path.exists(path) and (not path.is_dir() or any(path.glob("[!.]*")))


def first_lines(path: Path, count: int = 1) -> str:
    """Return the first lines of a text file, or "" if it cannot be read."""
    try:
        with path.open(encoding="utf-8-sig", errors="replace") as file:
            return "".join(itertools.islice(file, count))
    except OSError:
        return ""


def visible_names(folder: Path) -> set[str]:
    """Return the names in a folder, except for hidden ones."""
    return {path.name for path in folder.glob("[!.]*")}


def _device_and_inode(path: Path) -> tuple[int, int]:
    # Identifies a file across all its names and links.
    status = path.stat()
    return status.st_dev, status.st_ino


_LOCKS_UNSUPPORTED = (errno.ENOLCK, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP)


@contextlib.contextmanager
def locked_folder(folder: Path) -> Iterator[bool]:
    """Create a folder if necessary and lock it. Raises UserError if another process holds the lock.

    The lock is released when the process exits. On file systems without locks, such as some network drives and Lustre,
    this warns and continues. The context yields whether the folder is really locked.
    """
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / ".lock").open("a") as file:  # filelock, in its versions for Python 3.10, would empty a user's file
        is_locked = False
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_locked = True
        except BlockingIOError as error:
            raise UserError(
                f"{folder}: another process is writing to this folder; wait for it to finish, or use another folder"
            ) from error
        except OSError as error:
            if error.errno not in _LOCKS_UNSUPPORTED:
                raise
            warnings.warn(
                f"{folder}: this file system does not support locks ({error.strerror}); make sure that no other "
                "process writes to this folder",
                stacklevel=3,
            )
        _lock_files.add(file)
        try:
            yield is_locked
        finally:
            _lock_files.discard(file)


_lock_files: set[TextIO] = set()
# A lock lasts until its last copy is closed, and forked workers, which have copies, outlive a killed parent.
os.register_at_fork(after_in_child=lambda: [file.close() for file in _lock_files])


def weights_folder() -> Path:
    """Return the folder of weights: `$OASIS_WEIGHTS`, or `~/.cache/oasis-vsr`."""
    if folder := os.environ.get("OASIS_WEIGHTS"):
        return Path(folder).expanduser()  # no shell may have expanded the "~"
    try:
        home = Path.home()
    except RuntimeError:  # the user has no entry in the system, as in containers
        home = Path(tempfile.gettempdir())
    return home / ".cache" / "oasis-vsr"


def sha256(path: Path, size: int | None = None) -> str:
    """Return the SHA-256 of a file, or of its first `size` bytes, as 64 hexadecimal digits."""
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        while part := file.read(2**20 if size is None else min(2**20, size - file.tell())):
            digest.update(part)
    return digest.hexdigest()


def sha256_of_text(text: str) -> str:
    """Return the SHA-256 of `text` in UTF-8 as 64 hexadecimal digits."""
    return hashlib.sha256(text.encode()).hexdigest()


@contextlib.contextmanager
def _name_path_in_errors(path: Path, prefix: str) -> Iterator[None]:
    """Report an OSError about a temporary file, or about no file (a full disk), with the user's path instead."""
    try:
        yield
    except OSError as error:
        parts = Path(error.filename).parts if isinstance(error.filename, str) else ()
        if error.errno is None or (error.filename is not None and not any(part.startswith(prefix) for part in parts)):
            raise
        raise OSError(error.errno, error.strerror, str(path)) from error
