"""Records what a server of Consul streams, beside the same rows in msgpack, and compares our encoding.

To rewrite the recording, run tests/current/test_current_streaming.py with `PROCONSUL_RECORD=1`.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from proconsul.domain.base import decode, encode
from proconsul.domain.catalog.types import IndexedCheckServiceNodes
from proconsul.domain.mesh.config_entries.messages import IndexedConfigEntries
from proconsul.proto.catalog_pb2 import Instance
from proconsul.proto.config_entries_pb2 import ConfigEntry
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.server.grpc.messages import KINDS, encode_update
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.errors import WireError
from proconsul.wire.netrpc import encode_request, response_decoder
from proconsul.wire.proto_rows import fields_by_key
from tests.support.edge_samples import GATEWAY, HTTP_ROUTE, TCP_ROUTE, inline_certificate
from tests.support.grpc_support import connected
from tests.support.protobuf_wire import read_fields

RECORDING = Path(__file__).parents[1] / "golden/streaming/events.json"

_LIMITS = {"MaxConnections": 1, "MaxPendingRequests": 2, "MaxConcurrentRequests": 3}
_OUTLIERS = {"PassiveHealthCheck": {"Interval": "1.5s", "MaxFailures": 4, "EnforcingConsecutive5xx": 5,
                                    "MaxEjectionPercent": 6, "BaseEjectionTime": "7s"}}  # fmt: skip
_TLS = {"TLSMinVersion": "TLSv1_2", "TLSMaxVersion": "TLSv1_3",
        "CipherSuites": ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]}  # fmt: skip
_SDS = {"SDS": {"ClusterName": "sds", "CertResource": "cert"}}
_JWT = {"Providers": [{"Name": "local", "VerifyClaims": [{"Path": ["a", "b"], "Value": "c"}]}]}
_EXPOSE = {
    "Checks": True,
    "Paths": [{"ListenerPort": 1, "Path": "/", "LocalPathPort": 2, "Protocol": "http"}],
}

ENTRIES: list[tuple[str, str, dict[str, Any]]] = [
    ("proxy-defaults", "global", {"Config": {"protocol": "http"}}),
    ("mesh", "", {
        "TransparentProxy": {"MeshDestinationsOnly": True}, "AllowEnablingPermissiveMutualTLS": True,
        "TLS": {"Incoming": _TLS, "Outgoing": {"TLSMinVersion": "TLSv1_3"}},
        "HTTP": {"SanitizeXForwardedClientCert": True}}),
    ("service-defaults", "a", {
        "Protocol": "http", "Mode": "transparent", "MutualTLSMode": "permissive", "Expose": _EXPOSE,
        "TransparentProxy": {"OutboundListenerPort": 1, "DialedDirectly": True},
        "MeshGateway": {"Mode": "local"}, "MaxInboundConnections": 1, "LocalConnectTimeoutMs": 2,
        "LocalRequestTimeoutMs": 3, "BalanceInboundConnections": "exact_balance",
        "UpstreamConfig": {
            "Defaults": {"Limits": _LIMITS, "MeshGateway": {"Mode": "none"}, **_OUTLIERS},
            "Overrides": [{"Name": "b", "Protocol": "grpc", "ConnectTimeoutMs": 4,
                           "EnvoyListenerJSON": "{}", "EnvoyClusterJSON": "{ }",
                           "MeshGateway": {"Mode": "remote"},
                           "BalanceOutboundConnections": "exact_balance"}]}}),
    ("service-defaults", "outside", {
        "Mode": "direct", "MutualTLSMode": "strict", "ExternalSNI": "example.com",
        "Destination": {"Addresses": ["example.com"], "Port": 443}}),
    ("service-resolver", "a", {
        "DefaultSubset": "v1", "ConnectTimeout": "1ms", "RequestTimeout": "2s",
        "Subsets": {"v1": {"Filter": "Service.Port == 1", "OnlyPassing": True}, "v2": {}},
        "Failover": {"v1": {"Service": "a", "ServiceSubset": "v2", "Datacenters": ["dc2"]},
                     "v2": {"Targets": [{"Service": "a", "ServiceSubset": "v1", "Datacenter": "dc3"}]}},
        "LoadBalancer": {
            "Policy": "ring_hash", "RingHashConfig": {"MinimumRingSize": 1, "MaximumRingSize": 2},
            "HashPolicies": [
                {"SourceIP": True},
                {"Field": "cookie", "FieldValue": "a", "CookieConfig": {"Session": True}, "Terminal": True},
                {"Field": "cookie", "FieldValue": "b", "CookieConfig": {"TTL": "1s", "Path": "/"}}]}}),
    ("service-resolver", "b", {
        "Redirect": {"Service": "a", "ServiceSubset": "v1", "Datacenter": "dc2"},
        "LoadBalancer": {"Policy": "least_request", "LeastRequestConfig": {"ChoiceCount": 3}}}),
    ("ingress-gateway", "in", {
        "TLS": {"Enabled": True, **_TLS}, "Defaults": {**_LIMITS, **_OUTLIERS},
        "Listeners": [{"Port": 80, "Protocol": "http", "TLS": _SDS, "Services": [{
            "Name": "a", "Hosts": ["a.example"], "TLS": _SDS, "Meta": {"a": "b"}, **_LIMITS, **_OUTLIERS,
            "RequestHeaders": {"Add": {"a": "b"}, "Set": {"c": ""}},
            "ResponseHeaders": {"Remove": ["d"]}}]}]}),
    ("jwt-provider", "local", {
        "JSONWebKeySet": {"Local": {"JWKS": "e30="}}, "Issuer": "i", "Audiences": ["a"],
        "Locations": [{"Header": {"Name": "h", "ValuePrefix": "p", "Forward": True}},
                      {"QueryParam": {"Name": "q"}}, {"Cookie": {"Name": "c"}}],
        "Forwarding": {"HeaderName": "f", "PadForwardPayloadHeader": True}, "CacheConfig": {"Size": 1}}),
    ("jwt-provider", "remote", {"JSONWebKeySet": {"Remote": {
        "URI": "https://example.com", "RequestTimeoutMs": 1, "CacheDuration": "2s",
        "FetchAsynchronously": True,
        "RetryPolicy": {"NumRetries": 3, "RetryPolicyBackOff": {"BaseInterval": "4s", "MaxInterval": "5s"}},
        "JWKSCluster": {"DiscoveryType": "STATIC", "ConnectTimeout": "6s",
                        "TLSCertificates": {"TrustedCA": {"InlineString": "pem"}}}}}}),
    ("service-intentions", "a", {"JWT": _JWT, "Sources": [
        {"Name": "b", "Action": "allow", "Description": "d"},
        {"Name": "b", "Action": "allow", "Peer": "elsewhere"},
        {"Name": "*", "Action": "deny"},
        {"Name": "c", "Permissions": [
            {"Action": "deny", "HTTP": {"PathExact": "/a", "Methods": ["GET", "PUT"]}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/b"}, "JWT": _JWT},
            {"Action": "allow", "HTTP": {"PathRegex": "/c", "Header": [
                {"Name": "a", "Present": True}, {"Name": "b", "Exact": "e", "Invert": True},
                *({"Name": "c", match: "x"} for match in ("Prefix", "Suffix", "Regex"))]}}]}]}),
    *((entry["Kind"], entry["Name"], entry)
      for entry in (inline_certificate(), GATEWAY, HTTP_ROUTE, TCP_ROUTE)),
]  # fmt: skip

_NAMED = {"api-gateway": ["edge"], "bound-api-gateway": ["edge"], "tcp-route": ["db"], "http-route": ["shop"],
          "inline-certificate": ["shop"], "jwt-provider": ["local", "remote"]}  # fmt: skip
"""Consul has no subscription to all entries of these kinds. For `jwt-provider`, that of 2.0.4 is empty."""

_VALID: dict[str, Any] = {
    "Kind": "connect-proxy", "DestinationServiceName": "web", "Expose": _EXPOSE, "Status": "warning",
    "Weights": {"Passing": 2, "Warning": 3}, "Mode": "", "DestinationType": "service",
    **dict.fromkeys(("Indexes", "PeerName", "Partition", "DestinationPartition", "Connect", "SocketPath",
                     "LocalBindSocketPath", "Ports")),
}  # fmt: skip


def _generate(message: Any, rng: random.Random) -> dict[str, Any]:
    """Returns a row in which every field of the schema is random, except where Consul validates it."""
    row = {}
    for key, field in fields_by_key(message).items():
        value = _generate_value(field, rng)
        if field.message_type and field.message_type.GetOptions().map_entry:
            value = {"k": value["Value"]}
        elif field.is_repeated:
            value = [value]
        row[key] = _VALID.get(key, value)
    return row


def _generate_value(field: Any, rng: random.Random) -> Any:
    number = rng.randrange(1, 60_000)
    if inner := field.message_type:
        json = {"a": [number, 0, -1.5, "é", "", True, False, None, {"b": {}}]}
        special = {"Struct": json, "Duration": number * 10**6, "Strings": ["a", ""]}
        return special.get(inner.name) or _generate(inner, rng)
    return {field.TYPE_BOOL: number % 2 == 0, field.TYPE_STRING: f"s{number}"}.get(
        field.type, number
    )


def body_field(kind: str) -> Any:
    """Returns the descriptor of the field that holds a config entry of this kind."""
    return ConfigEntry.DESCRIPTOR.fields_by_name[kind.replace("-", "_")]


async def _rpc(address: tuple[str, int], method: str, **request: Any) -> bytes:
    deadline = asyncio.get_running_loop().time() + 30
    stream = await DirectDialer().dial(
        Destination("dc1", "", address), Purpose.RPC_SINGLE, deadline
    )
    await stream.write(encode_request(method, 1, encode({**request, "Datacenter": "dc1"})))
    decoder = response_decoder()
    while (response := decoder.next()) is None:
        data = await stream.read()
        assert data
        decoder.feed(data)
    await stream.aclose()
    assert not response.error, response.error
    return response.body


async def record(
    address: tuple[str, int], put: Callable[[str, Any], Any], rows: int
) -> dict[str, Any]:
    """Fills a server. Returns the RPC response and the events of `health` and of each kind, in hex."""
    for kind, name, body in ENTRIES:
        put(
            "/v1/config",
            {"Kind": kind, "Meta": {"a": "b"}, **body} | ({"Name": name} if name else {}),
        )
    for seed in range(rows):
        row = _generate(Instance.DESCRIPTOR, random.Random(seed))
        node = row.pop("Node") | {"ID": f"{seed:08x}-2222-3333-4444-555555555555"}
        del row["Service"]["Proxy"]["Upstreams"][0]["Datacenter" if seed % 2 else "DestinationPeer"]
        row["Checks"][0].update(Node=node["Node"], ServiceID=row["Service"]["ID"])
        await _rpc(address, "Catalog.Register", NodeMeta=node.pop("Meta"), **node, **row)
    queries = {"health": (2, ["web"], "Health.ServiceNodes")}
    queries |= {
        kind: (topic, _NAMED.get(kind, [""]), "ConfigEntry.List") for kind, topic in KINDS.items()
    }
    recording = {}
    async with connected(address) as client:
        for kind, (topic, names, method) in queries.items():
            read = partial(_rpc, address, method, Kind=kind, ServiceName=names[0], Connect=True)
            while True:  # Consul's leader may still be writing statuses
                response = await read()
                events = []
                for name in names:
                    events += (await client.snapshot(await client.subscribe(topic, name)))[1]
                if kind not in _NAMED or _entries(response) == _entries(await read()):
                    break
            recording[kind] = {"rpc": response.hex(), "events": [event.hex() for event in events]}
    return recording


def _entries(response: bytes) -> Any:
    return decode(response, IndexedConfigEntries).entries


def _leaves(data: bytes, path: str = "") -> list[str]:
    """Returns `path=value` for all values that are not zero. It needs no schema, so it misses no field."""
    leaves = []
    for number, value in read_fields(data):
        if value:
            try:
                inner = _leaves(value, f"{path}.{number}") if isinstance(value, bytes) else None
            except WireError:
                inner = None
            leaves += [f"{path}.{number}={value!r}"] if inner is None else inner
    return leaves


def assert_same_events(kind: str, recorded: dict[str, Any]) -> None:
    """Checks that we encode the rows of the RPC response as Consul did."""
    response = bytes.fromhex(recorded["rpc"])
    rows: Any
    if kind == "health":
        subject = Subject(Topic.CONNECT)
        rows = decode(response, IndexedCheckServiceNodes).nodes
    else:
        subject = Subject(Topic.CONFIG_ENTRIES, kind=kind)
        rows = _entries(response)
    ours = Counter(_leaves(b"".join(encode_update(subject, row, is_delete=False) for row in rows)))
    events = bytes.fromhex("".join(recorded["events"]))
    ignored = [".1="]  # the event's index
    # Only Consul's replication uses the hash of an entry, and only a bound gateway has the field here.
    if kind in KINDS and kind != "bound-api-gateway":
        number = body_field(kind).message_type.fields_by_name["hash"].number
        ignored.append(f".11.2.{body_field(kind).number}.{number}=")
    theirs = Counter(leaf for leaf in _leaves(events) if not leaf.startswith(tuple(ignored)))
    assert ours
    assert ours == theirs, (
        f"only ours: {[*(ours - theirs)][:20]}, only theirs: {[*(theirs - ours)][:20]}"
    )
