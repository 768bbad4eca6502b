"""A tiny HTTP server in an agent's place, for commands."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest


class Agent:
    """Responds by path (and by "METHOD path" before that), remembers what it was asked.

    A response is a status and a body: bytes, text, or what becomes JSON.
    """

    def __init__(self) -> None:
        self.responses: dict[str, tuple[int, object]] = {"/v1/internal/config/review": (404, "")}
        self.requests: list[tuple[str, str, bytes, str]] = []
        """Method, target, body, token."""
        agent = self

        class Handler(BaseHTTPRequestHandler):
            def respond(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                token = self.headers.get("X-Consul-Token", "")
                agent.requests.append((self.command, self.path, body, token))
                path = self.path.partition("?")[0]
                anyhow = agent.responses.get(path, (200, True))
                status, value = agent.responses.get(f"{self.command} {path}", anyhow)
                data = value.encode() if isinstance(value, str) else value
                data = data if isinstance(data, bytes) else json.dumps(data).encode()
                self.send_response(status)
                self.send_header("Content-Length", str(len(data)))
                self.send_header("X-Consul-Index", "77")
                self.end_headers()
                self.wfile.write(data)

            do_GET = do_PUT = do_POST = do_DELETE = respond

            def log_message(self, *args: object) -> None:
                """Quiet."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.01,))


@contextmanager
def fake_agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    """One that commands find by the environment."""
    agent = Agent()
    agent.thread.start()
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"127.0.0.1:{agent.server.server_port}")
    for name in ("CONSUL_HTTP_TOKEN", "CONSUL_HTTP_SSL", "PROCONSUL_HTTP_ADDR", "PROCONSUL"):
        monkeypatch.delenv(name, raising=False)
    try:
        yield agent
    finally:  # A failed assertion must end the test run, not leave it waiting for the thread
        agent.server.shutdown()
        agent.server.server_close()
        agent.thread.join()
