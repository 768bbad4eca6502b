"""A web server on loopback that records the alerts and heartbeats that it gets."""

import json
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, override


class AlertReceiver(ThreadingHTTPServer):
    """It accepts every path that has no entry in `statuses`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.statuses: dict[str, int] = {}
        self.responses: dict[str, Callable[[], Iterable[bytes]]] = {}
        """For a path, the parts of its whole response, which may be endless."""
        self.accepted: list[tuple[str, Any]] = []
        """The path of each accepted request, and its JSON if it has a body."""

    def titles(self, path: str = "/chat") -> list[str]:
        return [body["title"] for at, body in self.accepted if at == path]

    def count(self, path: str) -> int:
        return sum(at == path for at, _ in self.accepted)


class _Handler(BaseHTTPRequestHandler):
    server: AlertReceiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if (status := self.server.statuses.get(self.path, 200)) == 200:
            self.server.accepted.append((self.path, json.loads(body or "null")))
        if response := self.server.responses.get(self.path):
            with suppress(OSError):
                self.wfile.writelines(response())
            return
        self.send_response(status)
        self.end_headers()
        self.wfile.write(b"ok")

    do_GET = do_POST

    @override
    def log_message(self, format: str, *args: Any) -> None:
        pass


@contextmanager
def alert_receiver() -> Iterator[AlertReceiver]:
    with AlertReceiver() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
