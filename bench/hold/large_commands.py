"""Small requests that change thousands of rows, and requests about a large service mesh.

Each scenario deletes its rows again, so that later requests find the same state.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterable

from bench.hold.http_writes import entry, send_all
from bench.hold.scenario import Scenario
from bench.hold.senders import Target, exchange, http
from bench.hold.state import MANAGER, OPERATIONS_MAX, OWN_KEYS, READER, WRITER

_NODE = {"ID": "1a59e000-0000-0000-0000-000000000001", "Node": "large", "Address": "10.255.0.1"}
_INSTANCES, _SESSIONS, _LOCKS, _INTENTIONS = 10_000, 2_000, 10_000, 2_000


def _write(target: Target, operations: Iterable[dict[str, object]]) -> None:
    left = iter(operations)
    while batch := list(itertools.islice(left, OPERATIONS_MAX)):
        target.cluster.request("PUT", "/v1/txn", batch, host=target.leader)


def _put(target: Target, path: str, body: object, count: int = 1) -> str:
    return send_all(target, [("PUT", path, json.dumps(body).encode())] * count, 1, MANAGER)


def _deregister(target: Target, node: str) -> str:
    return _put(target, "/v1/catalog/deregister", {"Node": node})


def _read(target: Target, *paths: str) -> str:
    requests = [http("GET", path, token=target.token(READER), close=True) for path in paths]
    return exchange({target.leader: requests})


def _large_node(target: Target) -> str:
    _fill_node(target)
    return _deregister(target, "large")


def _renamed_node(target: Target) -> str:
    """A node that gets a new name loses its instances. Before that, a transaction deletes it and fails."""
    _fill_node(target)
    missing = {"KV": {"Verb": "check-index", "Key": "missing", "Index": 1}}
    failed = _put(target, "/v1/txn", [{"Node": {"Verb": "delete", "Node": _NODE}}, missing], 3)
    renamed = {**_NODE, "Node": "renamed"}
    response = _put(target, "/v1/catalog/register", renamed)
    return f"{failed}, then {response}, then {_deregister(target, 'renamed')}"


def _fill_node(target: Target) -> None:
    _put(target, "/v1/catalog/register", _NODE)
    ids = [f"large-{number}" for number in range(_INSTANCES)]
    services = ({"ID": name, "Service": name[:9], "Tags": [name]} for name in ids)
    checks = ({"Node": "large", "CheckID": name, "ServiceID": name} for name in ids)
    _write(target, ({"Service": {"Verb": "set", "Node": "large", "Service": s}} for s in services))
    _write(target, ({"Check": {"Verb": "set", "Check": check}} for check in checks))
    _put(target, "/v1/catalog/register", {**_NODE, "Check": {"CheckID": "disk"}})


def _repeated_in_snapshot(target: Target) -> str:
    """Consul's snapshot repeats the tags and the node's metadata in each check."""
    node = {**_NODE, "NodeMeta": {f"key-{number}": "x" * 500 for number in range(60)}}
    service = {"Service": "tagged", "Tags": ["x" * 60_000]}
    checks = [{"CheckID": f"check-{number}", "ServiceID": "tagged"} for number in range(1024)]
    made = _put(target, "/v1/catalog/register", {**node, "Service": service, "Checks": checks})
    saved = send_all(target, [("GET", "/v1/snapshot", b"")], 1, MANAGER)
    return f"{made}, then {saved}, then {_deregister(target, 'large')}"


def _repeated_in_cache(target: Target) -> str:
    """The agent's cache measures each response, and a response repeats the tags in each check."""
    for instance in map(str, range(8)):
        service = {"ID": instance, "Service": "tagged", "Tags": ["x" * 60_000]}
        checks = [{"CheckID": f"{instance}-{n}", "ServiceID": instance} for n in range(1024)]
        _put(target, "/v1/catalog/register", {**_NODE, "Service": service, "Checks": checks})
    read = _read(target, "/v1/health/service/tagged?passing&cached")
    return f"{read}, then {_deregister(target, 'large')}"


def _sessions(target: Target) -> str:
    _put(target, "/v1/catalog/register", _NODE)
    made = _put(target, "/v1/session/create", {"Node": "large", "NodeChecks": []}, _SESSIONS)
    critical = [{"CheckID": f"check-{number}"} for number in range(100)]
    _put(target, "/v1/catalog/register", {**_NODE, "Checks": critical})
    return f"{made}, then {_deregister(target, 'large')}"


def _lock_keys(target: Target) -> str:
    """Locks many of the writer's keys. Returns their session, whose end deletes them."""
    owner = {"Node": "node-0", "NodeChecks": [], "Behavior": "delete"}
    session = target.cluster.request("PUT", "/v1/session/create", owner, host=target.leader)["ID"]
    keys = (f"{OWN_KEYS}{session}/{number}" for number in range(_LOCKS))
    _write(target, ({"KV": {"Verb": "lock", "Key": key, "Session": session}} for key in keys))
    return str(session)


def _locks(target: Target) -> str:
    return _put(target, f"/v1/session/destroy/{_lock_keys(target)}", {})


def _rolled_back(target: Target) -> str:
    """Each transaction releases all locks and then fails."""
    session = _lock_keys(target)
    failing = [{"KV": {"Verb": verb, "Key": OWN_KEYS}} for verb in ("delete-tree", "check-index")]
    requests = [("PUT", "/v1/txn", json.dumps(failing).encode())] * 60
    responses = send_all(target, requests, len(requests))
    _put(target, f"/v1/session/destroy/{session}", {})
    return responses


def _gateway_for_all(target: Target) -> str:
    wildcard = entry("terminating-gateway", "all", Services=[{"Name": "*"}])
    made = send_all(target, [wildcard], 1, MANAGER)
    read = _read(
        target, "/v1/catalog/gateway-services/all", "/v1/internal/ui/gateway-services-nodes/all"
    )
    send_all(target, [("DELETE", "/v1/config/terminating-gateway/all", b"")], 1, MANAGER)
    return f"{made}, then {read}"


def _intentions(target: Target) -> str:
    sources = [{"Name": f"service-{number}", "Action": "allow"} for number in range(100)]
    names = [f"service-{number}" for number in range(_INTENTIONS // len(sources))]
    entries = [entry("service-intentions", name, Sources=sources) for name in names]
    made = send_all(target, entries, 1, MANAGER)
    read = _read(
        target,
        "/v1/connect/intentions",
        "/v1/config/service-intentions",
        "/v1/connect/intentions/match?by=source&" + "&".join(f"name={name}" for name in names),
        "/v1/connect/intentions/check?source=service-1&destination=service-2",
        "/v1/internal/mesh/why?source=service-1&destination=service-2",
    )
    ended = [("DELETE", f"/v1/config/service-intentions/{name}", b"") for name in names]
    send_all(target, ended, 1, MANAGER)
    return f"{made}, then {read}"


LARGE_COMMANDS = (
    Scenario("a node with 10,000 instances, then deregistered", MANAGER, _large_node, administrative=True),
    Scenario("a node with 10,000 instances, then renamed", MANAGER, _renamed_node, administrative=True),
    Scenario("1,024 checks with 60 KB of tags, then a snapshot", MANAGER, _repeated_in_snapshot,
             administrative=True),
    Scenario("8,192 checks with 60 KB of tags, then cached", MANAGER, _repeated_in_cache,
             administrative=True),
    Scenario("a node with 2,000 sessions, then deregistered", MANAGER, _sessions, administrative=True),
    Scenario("a session with 10,000 locks, then destroyed", MANAGER, _locks, short=True,
             administrative=True),
    Scenario("60 transactions that release 10,000 locks and fail", WRITER, _rolled_back,
             administrative=True),
    Scenario("a gateway for every service, then read", MANAGER, _gateway_for_all),
    Scenario("2,000 intentions, then read", MANAGER, _intentions),
)  # fmt: skip
