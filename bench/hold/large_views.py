"""Reads of a few rows that are within all limits, but are costly to evaluate or to show.

Each scenario deletes its node again, so that later requests find the same state.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from bench.hold.nodes import COSTLY, instance, read, registered
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target
from bench.hold.state import READER

_HEALTH = f"/v1/health/service/{COSTLY}"


def _read(registrations: Sequence[dict[str, object]], *paths: str) -> Send:
    """Registers the parts of a node, reads the paths from the leader, and deletes the node."""

    def send(target: Target) -> str:
        with registered(target, registrations):
            return read(target, *paths)

    return send


def _check(check_id: str, **fields: object) -> dict[str, object]:
    return {"CheckID": check_id, "Name": "check", "Status": "passing", **fields}


def _large_proxy(target: Target) -> str:
    """Registers a proxy with the leader's own agent, and reads it in all forms."""
    request = partial(target.cluster.request, "PUT", host=target.leader)
    upstreams = [
        {"DestinationName": f"{'<' * 800}{n}", "LocalBindPort": n + 1} for n in range(1000)
    ]
    proxy = {"DestinationServiceName": "web", "Upstreams": upstreams}
    paths = "/v1/agent/services", "/v1/agent/service/costly", "/v1/agent/health/service/id/costly"
    try:
        service = {"Kind": "connect-proxy", "Name": "costly", "Port": 2000, "Proxy": proxy}
        request("/v1/agent/service/register", service)
        return read(target, *paths)
    finally:
        request("/v1/agent/service/deregister/costly")


_HEADER = {"Header": {f"h{number * 7 % 1000}": ["a", "b"] for number in range(1000)}}
_HEADERS = [instance(0), *({"Check": _check(str(n), Definition=_HEADER)} for n in range(60))]
_META = {f"key-{number}": "<" * 512 for number in range(64)}

LARGE_VIEWS = (
    Scenario("views: 60 checks with 1,000 headers", READER,
             _read(_HEADERS, _HEALTH, f"/v1/health/node/{COSTLY}")),
    Scenario("views: 64 instances with 32 KB of metadata", READER,
             _read([instance(n, Meta=_META) for n in range(64)], _HEALTH)),
    Scenario("views: an agent's proxy with 1,000 long upstreams", READER, _large_proxy),
)  # fmt: skip
