"""A small web server on this machine, and what it serves."""

import re
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TOY = bytes(range(256)) * 4096


class Server(ThreadingHTTPServer):
    """Serves `files` by path; `breaks` are lengths after which answers end too early, one for each.

    `asked` is what came.

    `newer` are files that replace those of the same path once an answer has ended too early.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.files: dict[str, bytes] = {}
        self.newer: dict[str, bytes] = {}
        self.breaks: list[int] = []
        self.ranges = True
        self.asked: list[tuple[str, str | None]] = []

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        byte_range = self.headers["Range"]
        self.server.asked.append((self.path, byte_range))
        content = self.server.files.get(self.path)
        if content is None:
            self.send_error(404)
            return
        version = f'"{zlib.crc32(content)}"'
        if self.headers["If-Range"] not in (None, version):
            byte_range = None
        start = int(re.findall(r"\d+", byte_range)[0]) if byte_range and self.server.ranges else 0
        if start >= len(content):
            self.send_response(416)
            self.send_header("Content-Range", f"bytes */{len(content)}")
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        self.send_response(206 if start else 200)
        self.send_header("Content-Length", str(len(content) - start))
        self.send_header("ETag", version)
        self.end_headers()
        if self.server.breaks:
            content = content[: start + self.server.breaks.pop(0)]
            self.server.files |= self.server.newer
        self.wfile.write(content[start:])

    def log_message(self, *_: object) -> None: ...
