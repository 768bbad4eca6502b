"""Helpers for the measurements that use real agents."""

import http.client
import time
from collections.abc import Callable
from pathlib import Path

from bench import beside

WAIT_MAX_S = 120.0
"""A member that misses a rumour learns it from a push/pull, which among 100 members is 90 s apart."""


def connect(host: str) -> http.client.HTTPConnection:
    """Returns a connection to the HTTP API of an agent. It opens with its first request."""
    return http.client.HTTPConnection(host, beside.PORT, timeout=WAIT_MAX_S)


def fetch(
    connection: http.client.HTTPConnection, method: str, path: str, body: bytes = b""
) -> bytes:
    """Returns the body of the response. Raises SystemExit unless its status is 200."""
    connection.request(method, path, body)
    response = connection.getresponse()
    data = response.read()
    if response.status != 200:
        raise SystemExit(f"{method} {connection.host}{path}: {response.status} {data[:200]!r}")
    return data


def wait_for(
    host: str, path: str, wanted: Callable[[bytes], bool] = bool, since: float | None = None
) -> None:
    """Polls until a GET succeeds with a `wanted` body. Raises WaitTimeoutError after `WAIT_MAX_S`.

    The limit counts from `since`, a value of `time.perf_counter`, so that several waits can share it.
    """
    beside.until(
        lambda: beside.request(host, "GET", path, b""),
        f"GET {host}{path}",
        timeout_s=WAIT_MAX_S - (time.perf_counter() - since if since else 0),
        interval_s=0.05,
        accept=lambda response: response[0] == 200 and wanted(response[1]),
    )


def memory_mb(agent: beside.Running) -> float:
    """Returns the proportional set size (PSS), which divides shared pages among their users."""
    rollup = Path(f"/proc/{agent.pid}/smaps_rollup").read_text()
    return int(rollup.partition("\nPss:")[2].split()[0]) / 1024
