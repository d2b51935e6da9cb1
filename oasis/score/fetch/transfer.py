"""Download a file: from the Hugging Face Hub with its client, and from other servers with urllib3's retries."""

import tempfile
from pathlib import Path

import requests
from huggingface_hub.errors import HfHubHTTPError
from requests.adapters import HTTPAdapter
from tqdm import tqdm
from urllib3 import Retry

from oasis.errors import UserError, one_line

HUB = "https://huggingface.co/"
RETRY = Retry(
    total=6,
    connect=1,  # a node without a route should say so soon
    read=2,
    other=0,
    status_forcelist=(408, 429, 500, 502, 503, 504),
    backoff_factor=1,
    retry_after_max=300,
    raise_on_status=False,
)
_TIMEOUT = (15, 60)  # seconds to connect, and between bytes


class Unreachable(UserError):
    """A file could not be downloaded. The message says why."""


def download(address: str, path: Path) -> None:
    """Download a URL to `path`. Except from the Hub, a partial file at `path` is resumed.

    Raises:
        Unreachable: If the file stays incomplete. The partial file is kept.
        OSError: If the file cannot be written.
    """
    try:
        (_download_from_hub if address.startswith(HUB) else _download_from_server)(address, path)
    except requests.HTTPError as error:
        raise Unreachable(str(error)) from error
    except Exception as error:  # the Hub's client raises the errors of whichever HTTP library it is built on
        if isinstance(error, OSError) and error.errno:
            raise
        if refusal := next((cause for cause in _causes(error) if isinstance(cause, HfHubHTTPError)), None):
            raise Unreachable(f"{address} was refused: {one_line(refusal, 500)}") from error
        raise Unreachable(f"{address} cannot be reached: {one_line(_causes(error)[-1], 200)}") from error


def _causes(error: BaseException) -> list[BaseException]:
    earlier = error.__cause__ or error.__context__
    return [error, *(_causes(earlier) if earlier else ())]


def _download_from_hub(address: str, path: Path) -> None:
    from huggingface_hub import hf_hub_download

    repository, _, rest = address.removeprefix(HUB).partition("/resolve/")
    revision, _, name = rest.partition("/")
    # Not into the Hub's cache, which would keep a second copy in the home folder.
    with tempfile.TemporaryDirectory(prefix=".downloads.", dir=path.parent) as folder:
        Path(hf_hub_download(repository, name, revision=revision, local_dir=folder)).replace(path)


def _download_from_server(address: str, path: Path) -> None:
    """Request the missing bytes until there are none. urllib3 repeats requests, but not a body that breaks off."""
    headers = {"Accept-Encoding": "identity"}
    with requests.Session() as session:
        for scheme in ("http://", "https://"):
            session.mount(scheme, HTTPAdapter(max_retries=RETRY))
        while True:
            present = _size(path)
            byte_range = {"Range": f"bytes={present}-"} if present else {}
            with session.get(address, headers=headers | byte_range, stream=True, timeout=_TIMEOUT) as response:
                if _append(response, path):
                    return
            if (tag := response.headers.get("ETag", "")).startswith('"'):  # a weak ETag does not promise equal bytes
                headers["If-Range"] = tag


def _append(response: requests.Response, path: Path) -> bool:
    """Write a response to a partial file, and return whether it is complete. A break without progress is an error."""
    present = _size(path)
    if present and response.status_code == 416:  # the server's file ends at our last byte, or before it
        if response.headers.get("Content-Range") == f"bytes */{present}":
            return True
        path.unlink()
        return False
    response.raise_for_status()
    start = present if response.status_code == 206 else 0  # 200: the server ignored the range
    total = start + int(response.headers.get("Content-Length", 0))
    style = {"desc": path.name, "initial": start, "disable": None, "leave": False}
    try:
        with path.open("ab" if start else "wb") as file, tqdm.wrapattr(file, "write", total, **style) as progress:
            for part in response.iter_content(1 << 16):
                progress.write(part)
    except requests.RequestException:
        if _size(path) <= present:
            raise
        return False
    return True


def _size(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0
