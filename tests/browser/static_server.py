"""A static file server for tests of the exported website, which runs Python in a web worker."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

from typing_extensions import override

WORKER_CSP = "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; connect-src 'self'"


class StaticFileHandler(SimpleHTTPRequestHandler):
    """Serves files, and gives the web worker the same Content Security Policy as the pages."""

    @override
    def handle(self) -> None:
        with suppress(ConnectionError):  # A page was left while Python was loading.
            super().handle()

    @override
    def end_headers(self) -> None:
        if "/python/" in self.path:
            self.send_header("Content-Security-Policy", WORKER_CSP)
        super().end_headers()

    @override
    def log_message(self, format: str, *args: Any) -> None:
        pass


@contextmanager
def serve_directory(directory: Path) -> Iterator[str]:
    """Serve *directory* over HTTP, and yield its URL."""
    handler = partial(StaticFileHandler, directory=str(directory))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()
