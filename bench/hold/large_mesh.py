"""Config entries that are costly to validate, and proxies whose configuration for Envoy is very large.

Each scenario deletes its rows again, so that later requests find the same state.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

import grpc
from bench.hold.cluster import GRPC_PORT, SERVER_NAME
from bench.hold.http_writes import send_all
from bench.hold.scenario import Scenario, concurrent
from bench.hold.senders import Send, Target
from bench.hold.state import MANAGER
from bench.hold.xds_requests import METHOD
from envoy.service.discovery.v3 import discovery_pb2

_CONFIG, _SERVICE, _PROXY = "/v1/config", "large", "large-proxy"
_LISTENERS = "type.googleapis.com/envoy.config.listener.v3.Listener"
_WAIT_S = 5.0
_HTTP = {"Kind": "service-defaults", "Name": _SERVICE, "Protocol": "http"}


def _body(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def _hosts(hosts: list[str]) -> Send:
    """The last host is invalid, so that the entry is never stored."""
    listener = {
        "Port": 1,
        "Protocol": "http",
        "Services": [{"Name": _SERVICE, "Hosts": [*hosts, ""]}],
    }
    entry = {"Kind": "ingress-gateway", "Name": _SERVICE, "Listeners": [listener]}
    return concurrent("PUT", _CONFIG, _body(entry), who=MANAGER)


def _long_keys(target: Target) -> str:
    meta = {f"{number}{'Ж' * 490}": "" for number in range(500)}
    return concurrent("PUT", _CONFIG, _body({**_HTTP, "Meta": meta}), who=MANAGER)(target)


def _listeners(target: Target) -> str:
    """Asks for the listeners of the proxy, as its Envoy would, and returns the size of the response."""
    request = discovery_pb2.DeltaDiscoveryRequest(type_url=_LISTENERS, node={"id": _PROXY})
    answered = threading.Event()

    def requests() -> Iterator[bytes]:
        yield request.SerializeToString()
        answered.wait(_WAIT_S)

    credentials = grpc.ssl_channel_credentials(target.cluster.ca_file.read_bytes())
    options = (
        ("grpc.ssl_target_name_override", SERVER_NAME),
        ("grpc.max_receive_message_length", -1),
        ("grpc.initial_reconnect_backoff_ms", 100),
    )
    token, response = (("x-consul-token", target.token(MANAGER)),), "no listeners"
    with (
        grpc.secure_channel(f"{target.leader}:{GRPC_PORT}", credentials, options) as channel,
        suppress(grpc.RpcError, StopIteration),
    ):
        call = channel.stream_stream(METHOD)
        stream = call(requests(), timeout=_WAIT_S, metadata=token, wait_for_ready=True)
        response = f"{len(next(stream))} bytes of listeners"
    answered.set()
    return response


def _served(target: Target, entries: Sequence[Mapping[str, Any]], **settings: object) -> str:
    """Writes config entries, which may be refused, and then lets the leader serve a sidecar."""
    proxy = {"DestinationServiceName": _SERVICE, "LocalServicePort": 1, **settings}
    service = {"Name": _PROXY, "Kind": "connect-proxy", "Port": 21_000, "Proxy": proxy}
    writes = [("PUT", _CONFIG, _body(entry)) for entry in entries]
    writes.append(("PUT", "/v1/agent/service/register", _body(service)))
    deletions = [("PUT", f"/v1/agent/service/deregister/{_PROXY}", b"")]
    deletions += [
        ("DELETE", f"{_CONFIG}/{row['Kind']}/{row['Name']}", b"") for row in entries[::-1]
    ]
    try:
        return f"{send_all(target, writes, 1, MANAGER)}, then {_listeners(target)}"
    finally:
        send_all(target, deletions, 1, MANAGER)


def _intentions(sources: Sequence[object]) -> dict[str, Any]:
    return {"Kind": "service-intentions", "Name": _SERVICE, "Sources": sources}


def _allowed(count: int) -> list[dict[str, str]]:
    return [{"Name": f"source-{number}", "Action": "allow"} for number in range(count)]


def _repeated_denials(target: Target) -> str:
    denial = {"Action": "deny", "HTTP": {"PathPrefix": "/" * 256}}
    permissions = [denial] * 15 + [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}] * 15
    sources = [{"Name": f"source-{number}", "Permissions": permissions} for number in range(10)]
    return _served(target, [_HTTP, _intentions(sources)])


def _long_denied_names(target: Target) -> str:
    denied = [{"Name": f"{number:03}{'x' * 247}", "Action": "deny"} for number in range(100)]
    return _served(target, [_intentions([*denied, {"Name": "*", "Action": "allow"}])])


def _many_chains(target: Target) -> str:
    listener = _body({"name": "custom", "filter_chains": [{}] * 21_000}).decode()
    config = {"envoy_public_listener_json": listener}
    return _served(target, [_intentions(_allowed(10))], Config=config)


def _many_sources(target: Target) -> str:
    return _served(target, [_intentions(_allowed(1000))])


LARGE_MESH = (
    Scenario("mesh: 500 long keys in Meta", MANAGER, _long_keys),
    Scenario("mesh: a host of 250,000 labels", MANAGER, _hosts(["a." * 250_000])),
    Scenario("mesh: 2,000 hosts", MANAGER, _hosts([f"{'a.' * 120}{n}" for n in range(2000)])),
    Scenario("mesh: permissions that repeat long denials", MANAGER, _repeated_denials),
    Scenario("mesh: 100 denied sources with long names", MANAGER, _long_denied_names),
    Scenario("mesh: a custom listener of 21,000 chains", MANAGER, _many_chains),
    Scenario("mesh: 1,000 allowed sources", MANAGER, _many_sources),
)
