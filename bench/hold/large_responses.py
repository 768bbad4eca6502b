"""Responses and log lines that cost far more than the size of their data suggests."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor

from bench.hold.cluster import RPC_PORT
from bench.hold.hostile_peers import streams
from bench.hold.http_writes import send_all
from bench.hold.nodes import COSTLY, instance, registered
from bench.hold.rpc_calls import call
from bench.hold.scenario import Scenario
from bench.hold.senders import Target, exchange, hold, http
from bench.hold.state import MANAGER

_PROXIES = 60


def _put(path: str, body: object) -> tuple[str, str, bytes]:
    return "PUT", path, json.dumps(body, separators=(",", ":")).encode()


def _read(target: Target, *paths: str) -> str:
    return send_all(target, [("GET", path, b"") for path in paths], 1, MANAGER)


def _nested_settings(target: Target) -> str:
    """Each nested list takes one byte in the state, and two lines with `?pretty`."""
    config: object = [[[[[]]]]] * 800
    for _ in range(22):
        config = {"a": config}
    proxy = {"DestinationServiceName": "nested", "Config": config}
    service = {"Kind": "connect-proxy", "Service": "nested-proxy", "Port": 1, "Proxy": proxy}
    get = {"Service": {"Verb": "get", "Node": COSTLY, "Service": {"ID": "p0"}}}
    with registered(target, ({"Service": {**service, "ID": f"p{n}"}} for n in range(_PROXIES))):
        send_all(target, [_put("/v1/txn", [get] * _PROXIES)], 1, MANAGER)
        return _read(target, "/v1/health/service/nested-proxy?pretty", f"/v1/catalog/node/{COSTLY}")


def _quoted_secrets(target: Target) -> str:
    """The error quotes the value, and the log hides each occurrence of the second token in it."""
    registration = {
        "Node": COSTLY,
        "Address": "10.255.0.9",
        **instance(0, Meta={"k": "ab" * 500_000}),
    }
    request = http(
        *_put("/v1/catalog/register", registration), token=target.token(MANAGER), close=True
    )
    request = request.replace(b"\r\n", b"\r\nAuthorization: Bearer b\r\n", 1)
    with registered(target, ()):  # removes the node if the request should be accepted
        return exchange({target.leader: [request]})


def _many_tasks(target: Target) -> str:
    query = call("Catalog.ListServices", MinQueryIndex=1 << 60, MaxQueryTime=60 * 10**9)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(hold, target.leader, [streams(2000, query)], RPC_PORT, seconds=2.5)
        time.sleep(1.5)
        profiles = ("goroutine", "goroutine?debug=1", "heap")
        return _read(target, *(f"/debug/pprof/{name}" for name in profiles))


LARGE_RESPONSES = (
    Scenario("60 proxies with 4,000 nested settings", MANAGER, _nested_settings),
    Scenario("an error that quotes a token 500,000 times", MANAGER, _quoted_secrets),
    Scenario("profiles of 2,000 waiting queries", MANAGER, _many_tasks, administrative=True),
)  # fmt: skip
