"""A small web server on this machine, and what it serves."""

import re
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TOY = bytes(range(256)) * 4096


class Server(ThreadingHTTPServer):
    """Serves `files` by path; `breaks` are lengths after which answers end too early, one for each.

    `asked` is what came.

    `newer` are files that replace those of the same path once an answer has ended too early.
    `refusals` are statuses that come first, one for each request. `redirects` map paths to others, and `tokens` has
    the Authorization header of each request. The answers also have the headers of the Hugging Face Hub.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.files: dict[str, bytes] = {}
        self.newer: dict[str, bytes] = {}
        self.breaks: list[int] = []
        self.refusals: list[int] = []
        self.redirects: dict[str, str] = {}
        self.tokens: list[str | None] = []
        self.ranges = True
        self.asked: list[tuple[str, str | None]] = []

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    server: Server

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        byte_range = self.headers["Range"]
        self.server.asked.append((self.path, byte_range))
        self.server.tokens.append(self.headers["Authorization"])
        if self.server.refusals:
            self.answer_without_body(self.server.refusals.pop(0), {"Retry-After": "1", "RateLimit": '"api";r=0;t=0'})
            return
        if self.path in self.server.redirects:
            self.answer_without_body(302, {"Location": self.server.redirects[self.path]})
            return
        content = self.server.files.get(self.path)
        if content is None:
            self.send_error(404)
            return
        version = f'"{zlib.crc32(content)}"'
        if self.headers["If-Range"] not in (None, version):
            byte_range = None
        start = int(re.findall(r"\d+", byte_range)[0]) if byte_range and self.server.ranges else 0
        if start >= len(content):
            self.answer_without_body(416, {"Content-Range": f"bytes */{len(content)}"})
            return
        self.send_response(206 if start else 200)
        self.send_header("Content-Length", str(len(content) - start))
        self.send_header("ETag", version)
        self.send_header("X-Repo-Commit", "0" * 40)
        self.end_headers()
        if self.command == "HEAD":
            return
        if self.server.breaks:
            content = content[: start + self.server.breaks.pop(0)]
            self.server.files |= self.server.newer
        self.wfile.write(content[start:])

    def answer_without_body(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in (headers | {"Content-Length": "0"}).items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *_: object) -> None: ...
