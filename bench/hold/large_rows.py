"""Reads of a few rows that are within the limits, but costly.

Each scenario deletes its rows again, so that later requests find the same state.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import msgpack
from bench.hold.cluster import RPC_PORT
from bench.hold.http_writes import in_turn
from bench.hold.scenario import Scenario
from bench.hold.senders import RPC_ANSWER, Target, exchange, http
from bench.hold.state import MANAGER, READER, WRITER

from proconsul.wire.netrpc import encode_request

_NAME = "costly"
"""The name of the node and of its service."""


@contextmanager
def _registered(target: Target, parts: Iterable[dict[str, object]]) -> Iterator[None]:
    """Registers services and checks on one node, and removes the node afterwards."""
    node = {"Node": _NAME, "Address": "10.255.0.9"}
    bodies = (json.dumps(node | part, ensure_ascii=False).encode() for part in parts)
    in_turn(target, [("PUT", "/v1/catalog/register", body) for body in bodies], 4, MANAGER)
    try:
        yield
    finally:
        in_turn(target, [("PUT", "/v1/catalog/deregister", json.dumps(node).encode())], 1, MANAGER)


def _instance(number: int, *tags: str) -> dict[str, object]:
    return {"Service": {"ID": f"{_NAME}-{number}", "Service": _NAME, "Tags": tags}}


def _get(target: Target, path: str) -> str:
    return exchange({target.leader: [http("GET", path, token=target.token(READER), close=True)]})


def _shared_checks(target: Target) -> str:
    checks: list[dict[str, object]] = [
        {"Checks": [{"CheckID": f"{part}-{number}"} for number in range(512)]} for part in range(12)
    ]
    with _registered(target, [*checks, *map(_instance, range(128))]):
        return _get(target, f"/v1/health/service/{_NAME}?filter=Checks.Status==unknown")


def _long_names(target: Target) -> str:
    checks: list[dict[str, object]] = [
        {"Check": {"CheckID": f"check-{number}", "Name": "x" * 200_000}} for number in range(16)
    ]
    with _registered(target, [*checks, *map(_instance, range(16))]):
        fields = {"Datacenter": "dc1", "Token": target.token(READER), "ServiceName": _NAME}
        packet = b"\x00" + encode_request("Health.ServiceNodes", 1, msgpack.packb(fields))
        return exchange({target.leader: [packet]}, RPC_PORT, RPC_ANSWER, 1)


def _foreign_check_ids(target: Target) -> str:
    checks = [{"CheckID": f"{'İ' * 470}{number}", "ServiceID": "web-0"} for number in range(1024)]
    registration = {"Node": "node-0", "SkipNodeUpdate": True, "Checks": checks}
    # The last check is refused in any case, so that nothing is stored.
    checks[-1]["ServiceID"] = "unknown"
    body = json.dumps(registration, ensure_ascii=False, separators=(",", ":")).encode()
    request = http("PUT", "/v1/catalog/register", body, token=target.token(WRITER), close=True)
    return exchange({target.leader: [request]})


def _long_tags(target: Target) -> str:
    # Python compares texts character by character unless they are Latin-1.
    tags = (f"ā{'x' * 60_000}{number}" for number in range(150))
    with _registered(target, (_instance(number, tag) for number, tag in enumerate(tags))):
        return _get(target, "/v1/catalog/services")


LARGE_ROWS = (
    Scenario("rows: a filter for 128 instances that share 6,000 checks", READER, _shared_checks),
    Scenario("rows: 16 instances that share 16 checks with long names", READER, _long_names),
    Scenario("rows: 150 tags of 60 KB that differ at the end", READER, _long_tags),
    Scenario("rows: 1,024 checks with long IDs that are not ASCII", WRITER, _foreign_check_ids),
)
