"""Download a file over https, and resume an interrupted download."""

from dataclasses import dataclass
from pathlib import Path

import requests
from tqdm import tqdm

from oasis.errors import UserError

HUB = "https://huggingface.co"


class Unreachable(UserError):
    """A file could not be downloaded. The message says why."""


def download(address: str, path: Path, size: int | None = None) -> None:
    """Download to `path`, resuming a partial file and retrying as long as each attempt makes progress.

    With `size`, the download may stop after that many bytes. If the file changes on a server that sends ETags, the
    download restarts. Raises `Unreachable` if the file stays incomplete (the partial file is kept), and OSError if it
    cannot be written.
    """
    transfer = _Transfer(*_address_of_hub(address), path=path, size=size)
    while size is None or transfer.present_bytes < size:
        before = transfer.present_bytes
        try:
            if transfer.resume():
                return
        except requests.HTTPError as error:
            raise Unreachable(str(error)) from error
        except requests.Timeout as error:
            raise Unreachable(f"{transfer.address} timed out") from error
        except requests.RequestException as error:
            if transfer.present_bytes <= before:
                raise Unreachable(f"{transfer.address} cannot be reached, or the connection was lost") from error


@dataclass
class _Transfer:
    """A download that may take several requests. `version` is the last strong ETag, or ""."""

    address: str
    timeout: float
    path: Path
    size: int | None
    version: str = ""

    @property
    def present_bytes(self) -> int:
        return self.path.stat().st_size if self.path.exists() else 0

    def resume(self) -> bool:
        """Request the missing bytes, and return whether the file is complete. Errors of `requests` propagate."""
        present = self.present_bytes
        with requests.get(self.address, headers=self._headers(), stream=True, timeout=self.timeout) as response:
            if present and response.status_code == 416:  # the server's file ends at our last byte, or before it
                if response.headers.get("Content-Range") == f"bytes */{present}":
                    return True
                self.path.unlink()
                return False
            response.raise_for_status()
            tag = response.headers.get("ETag", "")
            self.version = "" if tag.startswith("W/") else tag  # a weak ETag does not guarantee equal bytes
            self._write(response, start=present if response.status_code == 206 else 0)  # 200: it ignored the range
        return True

    def _headers(self) -> dict[str, str]:
        headers = {"Accept-Encoding": "identity"}
        if self.present_bytes or self.size is not None:
            headers["Range"] = f"bytes={self.present_bytes}-{'' if self.size is None else self.size - 1}"
            if self.version:
                headers["If-Range"] = self.version
        return headers

    def _write(self, response: requests.Response, start: int) -> None:
        total = start + int(response.headers.get("Content-Length", 0))
        how = {"desc": self.path.name, "initial": start, "disable": None, "leave": False}
        with self.path.open("ab" if start else "wb") as file, tqdm.wrapattr(file, "write", total, **how) as progress:
            for part in response.iter_content(1 << 16):
                progress.write(part)
                if self.size is not None and file.tell() >= self.size:
                    break


def _address_of_hub(address: str) -> tuple[str, float]:
    """Return the URL and its timeout in seconds, applying the HF_* variables to Hugging Face Hub URLs."""
    if not address.startswith(f"{HUB}/"):
        return address, 30
    from huggingface_hub import constants

    if constants.HF_HUB_OFFLINE:
        raise Unreachable(f"{address} was not tried because HF_HUB_OFFLINE is set")
    return constants.ENDPOINT + address.removeprefix(HUB), max(30, constants.HF_HUB_DOWNLOAD_TIMEOUT)
