"""Reads of a few rows that are within the limits, but costly.

Each scenario deletes its rows again, so that later requests find the same state.
"""

from __future__ import annotations

import json

import msgpack
from bench.hold.cluster import RPC_PORT
from bench.hold.nodes import COSTLY, instance, read, registered
from bench.hold.scenario import Scenario
from bench.hold.senders import RPC_RESPONSE, Target, exchange, http
from bench.hold.state import READER, WRITER

from proconsul.wire.netrpc import encode_request


def _shared_checks(target: Target) -> str:
    checks: list[dict[str, object]] = [
        {"Checks": [{"CheckID": f"{part}-{number}"} for number in range(512)]} for part in range(12)
    ]
    with registered(target, [*checks, *map(instance, range(128))]):
        return read(target, f"/v1/health/service/{COSTLY}?filter=Checks.Status==unknown")


def _long_names(target: Target) -> str:
    checks: list[dict[str, object]] = [
        {"Check": {"CheckID": f"check-{number}", "Name": "x" * 200_000}} for number in range(16)
    ]
    with registered(target, [*checks, *map(instance, range(16))]):
        fields = {"Datacenter": "dc1", "Token": target.token(READER), "ServiceName": COSTLY}
        packet = b"\x00" + encode_request("Health.ServiceNodes", 1, msgpack.packb(fields))
        return exchange({target.leader: [packet]}, RPC_PORT, RPC_RESPONSE, 1)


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
    with registered(target, (instance(number, Tags=[tag]) for number, tag in enumerate(tags))):
        return read(target, "/v1/catalog/services")


def _many_tags(target: Target) -> str:
    parts = (instance(at, Tags=[f"{at}-{tag}" for tag in range(1000)]) for at in range(300))
    with registered(target, parts):
        return read(target, "/v1/catalog/services", "/v1/internal/ui/services")


def _long_ids(target: Target) -> str:
    ids = (f"Ā{'X' * 1000}{number * 7919 % 1000}" for number in range(1000))
    with registered(target, (instance(0, ID=each) for each in ids)):
        return read(target, f"/v1/catalog/node/{COSTLY}", f"/v1/catalog/service/{COSTLY}")


LARGE_ROWS = (
    Scenario("rows: a filter for 128 instances that share 6,000 checks", READER, _shared_checks,
             administrative=True),
    Scenario("rows: 16 instances that share 16 checks with long names", READER, _long_names),
    Scenario("rows: 150 tags of 60 KB that differ at the end", READER, _long_tags),
    Scenario("rows: 1,024 checks with long IDs that are not ASCII", WRITER, _foreign_check_ids),
    Scenario("rows: 300,000 different tags", READER, _many_tags, administrative=True),
    Scenario("rows: 1,000 long IDs that are not ASCII", READER, _long_ids),
)  # fmt: skip
