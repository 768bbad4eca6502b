"""Small requests that cause an agent much work: costly bodies, local checks and heavy rows.

Each scenario removes its registrations again, so that later requests meet the same state.
"""

from __future__ import annotations

import json
import time

from bench.hold.http_writes import send_all
from bench.hold.scenario import Scenario, concurrent
from bench.hold.senders import Send, Target, exchange, http
from bench.hold.state import NOBODY, OWN_KEYS, WRITER

_REGISTER = "/v1/agent/service/register"
_CONNECTIONS = 5
_TTL = {"TTL": "1h"}
_LARGE_TAGS = ["<" * 60_000]
_SLOW = "(?i:[a-z]){0}" * 300
"""An expression that takes long to compile."""
_SETTLING_S = 1.0
"""How long the checks run before they are removed."""
_READS = (
    "/v1/agent/services", "/v1/agent/checks", "/v1/agent/health/service/name/web",
    "/v1/health/service/web", "/v1/catalog/service/web", "/v1/catalog/services",
)  # fmt: skip


def _small(method: str, path: str, body: object) -> Send:
    """Sends a body that is small enough to be decoded before its token is checked."""
    return concurrent(
        method, path, json.dumps(body, separators=(",", ":")).encode(), count=_CONNECTIONS
    )


def _registered(count: int, **fields: object) -> Send:
    """Registers `count` instances of `web` with the leader's agent, reads them, and removes them.

    `OWN` in a field stands for the instance's ID.
    """

    def send(target: Target) -> str:
        ids = [f"own-{number}" for number in range(count)]
        body = json.dumps({"Name": "web", "ID": "OWN", **fields})
        made = send_all(
            target, [("PUT", _REGISTER, body.replace("OWN", each).encode()) for each in ids], 1
        )
        time.sleep(_SETTLING_S)
        read = send_all(target, [("GET", path, b"") for path in _READS], 1)
        ended = send_all(
            target, [("PUT", f"/v1/agent/service/deregister/{each}", b"") for each in ids], 1
        )
        return f"{made}, then {read}, then {ended}"

    return send


def _invented_tokens(target: Target) -> str:
    path = "/v1/agent/connect/ca/roots?token={}&filter=" + "x" * 60_000
    return send_all(
        target, [("GET", path.format(number), b"") for number in range(1000)], 10, NOBODY
    )


def _large_values(target: Target) -> str:
    tree = f"/v1/kv/{OWN_KEYS}?recurse"
    send_all(
        target, [("PUT", f"/v1/kv/{OWN_KEYS}{number}", bytes(512_000)) for number in range(64)], 1
    )
    read = exchange(
        {target.leader: [http("GET", tree, token=target.token(WRITER), close=True)] * 2}
    )
    send_all(target, [("DELETE", tree, b"")], 1)
    return read


_ERRORS = {"Kind": "service-resolver", "Failover": {"A" * 32_000: {"Datacenters": [[]] * 10_800}}}

AGENT_REQUESTS = (
    Scenario("agent: 10,800 errors below one long key", NOBODY,
             _small("PUT", "/v1/config", _ERRORS), short=True),
    Scenario("agent: 21,700 empty upstreams", NOBODY,
             _small("PUT", _REGISTER, {"Proxy": {"Upstreams": [{}] * 21_700}})),
    Scenario("agent: 21,700 failover targets", NOBODY,
             _small("POST", "/v1/query", {"Service": {"Failover": {"Targets": [{}] * 21_700}}})),
    Scenario("agent: an event with slow filters", NOBODY,
             concurrent("PUT", f"/v1/event/fire/x?node={_SLOW}&service={_SLOW}&tag={_SLOW}",
                        count=_CONNECTIONS)),
    Scenario("agent: 1,000 invented tokens with long filters", NOBODY, _invented_tokens),
    Scenario("agent: 1,024 checks of one service", WRITER, _registered(1, Checks=[_TTL] * 1024)),
    Scenario("agent: 1,024 failing probes", WRITER,
             _registered(1, Checks=[{"HTTP": "http://localhost:1/", "Interval": "1s"}] * 1024)),
    Scenario("agent: 500 aliases that follow each other", WRITER,
             _registered(1, Checks=[{"AliasService": "OWN"}] * 500), short=True),
    Scenario("agent: 60 checks that repeat a tag of 60 KB", WRITER,
             _registered(1, Tags=_LARGE_TAGS, Checks=[_TTL] * 60)),
    Scenario("agent: 64 instances with a tag of 60 KB", WRITER, _registered(64, Tags=_LARGE_TAGS)),
    Scenario("agent: 64 values of 512 KB, read as a tree", WRITER, _large_values),
)  # fmt: skip
