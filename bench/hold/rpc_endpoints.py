"""Calls by RPC whose fields are huge, or multiply with each other or with the state.

Each scenario deletes its rows again, so that later requests find the same state.
"""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable

import msgpack
from bench.hold.cluster import RPC_PORT
from bench.hold.http_writes import entry, send_all
from bench.hold.scenario import Scenario
from bench.hold.senders import RPC_RESPONSE, Send, Target, exchange
from bench.hold.state import MANAGER, NOBODY, OWN_KEYS, READER, WRITER

from proconsul.testing.certs import diffie_hellman_pem
from proconsul.wire.netrpc import encode_request

_NO_OUTPUTS = ("PUT", "/v1/catalog/deregister", b'{"Node": "outputs"}')
_NO_VALUES = ("DELETE", f"/v1/kv/{OWN_KEYS}huge?recurse", b"")


def _packed(value: object) -> bytes:
    packed: bytes = msgpack.packb(value, use_bin_type=False, unicode_errors="surrogateescape")
    return packed


def _send(target: Target, method: str, body: bytes, count: int = 1) -> str:
    packets = [b"\x00" + encode_request(method, 1, body)] * count
    return exchange({target.leader: packets}, RPC_PORT, RPC_RESPONSE, 1)


def _call(method: str, fields: Callable[[], dict[str, object]], who: str = NOBODY) -> Send:
    """Sends the same call on four connections. Its fields are made only when it is sent."""

    def send(target: Target) -> str:
        body = {"Datacenter": "dc1", "Token": target.token(who), **fields()}
        return _send(target, method, _packed(body), 4)

    return send


def _one_field_repeated(target: Target) -> str:
    pairs = 500_000
    return _send(target, "Status.Ping", b"\xdf" + pairs.to_bytes(4, "big") + b"\xa0\xc0" * pairs)


def _kind_of_lists(target: Target) -> str:
    return _send(target, "ConfigEntry.Apply", _packed(_packed([[[]] * 1000] * 1000) + b"\x80"))


def _multiplying_chain(target: Target) -> str:
    far = {"*": {"Datacenters": [f"dc-{number}" for number in range(4000)]}}
    routes = [{"Destination": {"Namespace": f"n{number}"}} for number in range(1024)]
    entries = {
        "service-defaults": entry("service-defaults", "web", Protocol="http"),
        "service-resolver": entry("service-resolver", "web", Failover=far),
        "service-router": entry("service-router", "web", Routes=routes),
    }
    made = send_all(target, list(entries.values()), 1, WRITER)
    ended = [("DELETE", f"/v1/config/{kind}/web", b"") for kind in reversed(entries)]
    send_all(target, ended, 1, WRITER)
    return made


def _large_values(target: Target) -> str:
    prefix, value = f"{OWN_KEYS}large/", bytes(500_000)
    send_all(target, [("PUT", f"/v1/kv/{prefix}{n}", value) for n in range(100)], 1, WRITER)
    read = _send(target, "KVS.List", _packed({"Token": target.token(READER), "Key": prefix}))
    send_all(target, [("DELETE", f"/v1/kv/{prefix}?recurse", b"")], 1, WRITER)
    return read


def _large_node(target: Target) -> str:
    node = {"Node": "many-checks", "Address": "10.255.0.2"}
    bodies = [
        json.dumps({**node, "Checks": [{"CheckID": f"{part}-{n}"} for n in range(100)]}).encode()
        for part in range(100)
    ]
    send_all(target, [("PUT", "/v1/catalog/register", body) for body in bodies], 1, MANAGER)
    body = _packed({"Token": target.token(READER), **node})
    read = [_send(target, method, body) for method in ("Health.NodeChecks", "Internal.NodeInfo")]
    send_all(target, [("PUT", "/v1/catalog/deregister", json.dumps(node).encode())], 1, MANAGER)
    return ", ".join(read)


def _stored(
    method: str, fields: Callable[[], dict[str, object]], *undo: tuple[str, str, bytes]
) -> Send:
    """Sends a large write on four connections, and then the HTTP requests that `undo` it."""

    def send(target: Target) -> str:
        responses = _call(method, fields, MANAGER)(target)
        send_all(target, undo, 1, MANAGER)
        return responses

    return send


def _long_outputs() -> dict[str, object]:
    checks = [{"CheckID": f"check-{n}", "Output": "x" * 1950} for n in range(1024)]
    return {"Node": "outputs", "Address": "10.255.0.3", "Checks": checks}


def _value(size: int) -> dict[str, object]:
    return {"Op": "set", "DirEnt": {"Key": f"{OWN_KEYS}huge", "Value": bytes(size)}}


def _large_operations() -> dict[str, object]:
    entries = [{"Key": f"{OWN_KEYS}huge/{n}", "Value": bytes(16_000)} for n in range(64)]
    return {"Ops": [{"KV": {"Verb": "set", "DirEnt": entry}} for entry in entries]}


def _heavy_checks(target: Target) -> str:
    """Stores a few rows that are nearly as large as allowed, and reads them by RPC and in a transaction."""
    node = {"Node": "outputs", "Address": "10.255.0.3"}
    checks = [{"CheckID": f"check-{number}", "Output": "x" * 900_000} for number in range(16)]
    bodies = [json.dumps({**node, "Check": check}).encode() for check in checks]
    send_all(target, [("PUT", "/v1/catalog/register", body) for body in bodies], 1, MANAGER)
    reader = {"Token": target.token(READER)}
    gets = [{"Check": {"Verb": "get", "Check": {**node, "CheckID": "check-0"}}}] * 64
    read = [
        _send(target, "Health.NodeChecks", _packed({**reader, **node})),
        _send(target, "Txn.Read", _packed({**reader, "Ops": gets})),
    ]
    send_all(target, [_NO_OUTPUTS], 1, MANAGER)
    return ", ".join(read)


def _unreadable_settings() -> dict[str, object]:
    """No server could read this in the log: a text that is not UTF-8, and a map whose key is a list."""
    sidecar = {"a": "\udcff", "b": "x" * 3000, "c": {(1, 2): 2}}
    service = {"Service": "web", "Connect": {"SidecarService": sidecar}}
    return {"Node": "node-0", "SkipNodeUpdate": True, "Service": service}


def _accessors() -> dict[str, object]:
    return {"AccessorIDs": [str(uuid.UUID(int=number)) for number in range(200_000)]}


def _excluded_tags() -> dict[str, object]:
    return {"Query": {"Service": {"Service": "web", "Tags": [f"!{n}" for n in range(8000)]}}}


def _long_key() -> dict[str, object]:
    proxy = {"Config": {"k" * 1_000_000: [0] * 4000}}
    return {"Node": "n", "Address": "10.0.0.1", "Service": {"Service": "web", "Proxy": proxy}}


def _empty_gateways() -> dict[str, object]:
    """The request names no datacenter, so a server adds the primary's name and encodes it again."""
    state = {"Datacenter": "far", "MeshGateways": [{}] * 8000}
    return {"Datacenter": "", "Op": "upsert", "State": state}


def _many_checks(target: Target) -> str:
    node = {"Token": target.token(WRITER), "Node": "node-0", "SkipNodeUpdate": True}
    checks = [{"CheckID": f"many-{number}", "ServiceID": "many"} for number in range(1024)]
    body = {**node, "Service": {"ID": "many", "Service": "web"}, "Checks": checks}
    made = _send(target, "Catalog.Register", _packed(body), 4)
    _send(target, "Catalog.Deregister", _packed({**node, "ServiceID": "many"}))
    return made


RPC_ENDPOINTS = (
    Scenario("RPC: a query that excludes 8,000 tags", READER,
             _call("PreparedQuery.ExecuteRemote", _excluded_tags, READER), short=True),
    Scenario("RPC: settings with a key of 1 MB", NOBODY, _call("Catalog.Register", _long_key), short=True),
    Scenario("RPC: 200,000 accessors, without permissions", NOBODY, _call("ACL.TokenBatchRead", _accessors)),
    Scenario("RPC: 200,000 accessors, with permissions", MANAGER,
             _call("ACL.TokenBatchRead", _accessors, MANAGER)),
    Scenario("RPC: a long text that an error quotes", NOBODY,
             _call("Session.Apply", lambda: {"Op": "\u0101" * 30_000})),
    Scenario("RPC: one accessor of 8 MB", NOBODY,
             _call("ACL.TokenBatchRead", lambda: {"AccessorIDs": ["a" * 8_000_000]})),
    Scenario("RPC: a million tags", NOBODY,
             _call("Health.ServiceNodes", lambda: {"ServiceName": "web", "ServiceTags": [""] * 1_000_000})),
    Scenario("RPC: one field 500,000 times", NOBODY, _one_field_repeated),
    Scenario("RPC: a million lists as the kind of an entry", NOBODY, _kind_of_lists),
    Scenario("RPC: 100 values of 500 KB in one response", READER, _large_values),
    Scenario("RPC: 2 MB of outputs of checks", MANAGER,
             _stored("Catalog.Register", _long_outputs, _NO_OUTPUTS)),
    Scenario("RPC: a value of 1 MB", MANAGER, _stored("KVS.Apply", lambda: _value(1_000_000), _NO_VALUES)),
    Scenario("RPC: a value of 8 MB", MANAGER, _stored("KVS.Apply", lambda: _value(8_000_000), _NO_VALUES)),
    Scenario("RPC: a transaction of 1 MB", MANAGER, _stored("Txn.Apply", _large_operations, _NO_VALUES)),
    Scenario("RPC: 16 checks of 900 KB, read", READER, _heavy_checks),
    Scenario("RPC: settings that no server could read", WRITER,
             _call("Catalog.Register", _unreadable_settings, WRITER), short=True),
    Scenario("RPC: a node with 10,000 checks, read", READER, _large_node, administrative=True),
    Scenario("RPC: a federation state of 8,000 empty gateways", NOBODY,
             _call("FederationState.Apply", _empty_gateways)),
    Scenario("RPC: 1,024 checks in one registration", WRITER, _many_checks),
    Scenario("RPC: a signing request with a Diffie-Hellman key", WRITER,
             _call("ConnectCA.Sign", lambda: {"CSR": diffie_hellman_pem("CERTIFICATE REQUEST")}, WRITER),
             short=True),
    Scenario("1,024 routes to 4,000 failover datacenters", WRITER, _multiplying_chain),
)  # fmt: skip
