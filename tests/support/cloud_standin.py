"""Stand-ins of clouds' HTTP APIs: requests recorded, responses computed; real sockets."""

import asyncio
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, override
from urllib.parse import parse_qs, urlsplit

from proconsul.cluster.discovery.resolver import Discover, default_providers
from tests.support.blocking import run_blocking

type Query = dict[str, list[str]]
type ApiResponse = tuple[int, str, str]
"""Status, content type, body."""


class Api:
    """What was asked (method, path and arguments, headers, bodies), and what is answered."""

    def __init__(self, respond: Callable[[str, Query, Any], ApiResponse]) -> None:
        self.respond = respond
        self.requests: list[tuple[str, Query]] = []
        self.headers: list[dict[str, str]] = []
        self.bodies: list[bytes] = []
        self.url = ""

    @contextmanager
    def serving(self) -> Iterator[str]:
        api = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                parts = urlsplit(self.path)
                query = parse_qs(parts.query, keep_blank_values=True)
                length = int(self.headers.get("Content-Length") or 0)
                body = self.rfile.read(length)
                api.requests.append((parts.path, query))
                api.bodies.append(body)
                api.headers.append({k.lower(): v for k, v in self.headers.items()})
                status, kind, text = api.respond(parts.path, query, body)
                data = text.encode()
                self.send_response(status)
                self.send_header("Content-Type", kind)
                self.send_header("Content-Length", str(len(data)))
                if status == 201:
                    self.send_header("X-Subject-Token", "t0k3n")
                with suppress(ConnectionError):  # some tests make the client give up
                    self.end_headers()
                    self.wfile.write(data)

            do_POST = do_PUT = do_GET

            @override
            def log_message(self, *_: object) -> None:
                return

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.daemon_threads = True
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        self.url = f"http://127.0.0.1:{server.server_address[1]}"
        try:
            yield self.url
        finally:
            server.shutdown()
            server.server_close()
            thread.join()


def as_json(value: Any, status: int = 200) -> ApiResponse:
    return status, "application/json", json.dumps(value)


def discover(entry: str) -> list[str]:
    lookup = Discover(default_providers()).addrs(entry)
    return list(run_blocking(asyncio.wait_for(lookup, 60)))
