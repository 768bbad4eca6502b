"""The recorded RPCs of Consul 1.16.4: we read all of them, and give its proxies the same responses."""

import gzip
import json
from copy import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from proconsul.domain.base import GoStruct, SelfMarshalled, decode, encode
from proconsul.domain.catalog.types import ConnectProxyConfig, NodeService, Upstream
from proconsul.domain.codec.unknown_fields import decode_whole, used_paths
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.config_entries.resolve import merged
from proconsul.domain.mesh.discovery_chain.compile import with_stable_hash
from proconsul.domain.system_metadata import SystemMetadataEntry, SystemMetadataRequest
from proconsul.mesh.config_entries.endpoints import config_entries
from proconsul.mesh.intentions.endpoints import intentions
from proconsul.mesh.virtual_ips.endpoints import virtual_ips
from proconsul.peering.reads import ProxyReads
from proconsul.rpc import methods as m
from proconsul.rpc.table import Method
from proconsul.server.subsystem import Subsystem
from proconsul.settings.acl import AclSettings
from tests.support.endpoint_support import ServerInMemory
from tests.support.trees import differences

RECORDED = gzip.decompress((Path(__file__).parent / "current.jsonl.gz").read_bytes())
VECTORS = [json.loads(line) for line in RECORDED.splitlines()]
REPLAYED = {
    m.CONFIG_ENTRY_APPLY,
    m.CONFIG_ENTRY_DELETE,
    m.CATALOG_REGISTER,
    m.INTENTION_APPLY,
    m.INTERNAL_ASSIGN_VIRTUAL_IPS,
}
COMPARED = {
    m.DISCOVERY_CHAIN_GET, m.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, m.CATALOG_GATEWAY_SERVICES,
    m.INTENTION_CHECK, m.INTERNAL_INTENTION_UPSTREAMS, m.INTERNAL_INTENTION_DESTINATIONS,
    m.INTERNAL_SERVICE_GATEWAYS, m.INTERNAL_PEERED_UPSTREAMS, m.INTERNAL_EXPORTED_SERVICES,
}  # fmt: skip


def calls(*wanted: Method) -> list[tuple[Method, Any, Any]]:
    """Returns the successful calls of these methods, decoded and in their order."""
    return [
        (
            method,
            decode(bytes.fromhex(row["request"]), method.request),
            decode(bytes.fromhex(row["response"]), method.response),
        )
        for row in VECTORS
        if "response" in row and (method := m.METHODS[row["method"]]) in wanted
    ]


def comparable(value: Any, name: str = "") -> Any:
    """Removes indexes and zero values. Proxies ignore the spelling of keys, and the order of upstreams."""
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
    if isinstance(value, dict):
        # The recording is of Consul 1.16, which lacks `auto_host_rewrite`.
        ignored = ("index", "last_contact_ns", "auto_host_rewrite")
        keys = (key for key in value if not key.endswith(ignored))
        return {
            key.replace("_", "").lower(): item
            for key in keys
            if (item := comparable(value[key], key))
        }
    if name in ("upstream_configs", "services") and value:
        value = sorted(value, key=repr)
    return list(map(comparable, value)) if isinstance(value, list | tuple) else value


@pytest.fixture
def server() -> Any:
    """A server with the recording's trust domain, which follows the rules of Consul 1.16."""
    acl = AclSettings(enabled=True, default_policy="deny")
    server = ServerInMemory(connect_enabled=True, acl=acl)
    reads = Subsystem(ProxyReads(server).endpoints())
    server.serve(config_entries(server), intentions(server), virtual_ips(server), reads)
    cluster = calls(m.CONNECT_CA_ROOTS)[-1][2].trust_domain.removesuffix(".consul")
    config = ca.CARequest(op="set-config", config=ca.CAConfiguration(cluster_id=cluster))
    server.fsm.apply(1, encode_command(MessageType.CONNECT_CA, config))
    flags = {
        "virtual-ips": "true",
        "virtual-ips-term-gateway": "true",
        "intention-format": "config-entry",
    }
    for index, (key, value) in enumerate(flags.items(), 2):
        flag = SystemMetadataRequest(op="upsert", entry=SystemMetadataEntry(key, value))
        server.fsm.apply(index, encode_command(MessageType.SYSTEM_METADATA, flag))
    return server


def test_every_message_is_read_and_no_field_of_a_request_is_ignored() -> None:
    ignored = set()
    for row in VECTORS:
        method = m.METHODS[row["method"]]
        body = bytes.fromhex(row["request"])
        request = decode(body, method.request)
        if isinstance(request, GoStruct) and not isinstance(request, SelfMarshalled):
            ignored |= set(used_paths(decode_whole(body, type(request))[1]))
        if "response" in row:
            decode(bytes.fromhex(row["response"]), method.response)
    assert not {path for path in ignored if not path.endswith("Partition")}


def test_proxies_get_the_responses_that_consul_gave(server: Any) -> None:
    seen = set()
    found = []
    for method, request, theirs in calls(*REPLAYED, *COMPARED):
        if method in REPLAYED:
            server.handle(method, request)
        elif not request.min_query_index:
            seen.add(method)
            ours = decode(encode(server.handle(method, request)), method.response)
            found += differences(comparable(ours), comparable(theirs), method.name)
    assert not found
    assert seen == COMPARED


def test_our_clusters_have_the_same_names_with_either_server(server: Any) -> None:
    for method, request, _ in calls(m.CONFIG_ENTRY_APPLY):
        server.handle(method, request)
    for method, request, theirs in calls(m.DISCOVERY_CHAIN_GET):
        ours = server.handle(
            method, replace(request, evaluate_in_partition=msgspec.UNSET, min_query_index=0)
        )
        stable = with_stable_hash(theirs.chain, request, "dc1")
        assert stable.customization_hash == ours.chain.customization_hash


def test_our_client_merges_the_central_settings_of_consul() -> None:
    upstreams = [Upstream(destination_name=name) for name in ("db", "shop")]
    sidecar = NodeService(proxy=ConnectProxyConfig("web", upstreams=upstreams))
    found = merged(sidecar, calls(m.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG)[0][2]).proxy.upstreams
    assert [(row.config["protocol"], row.mesh_gateway.mode) for row in found] == [
        ("tcp", "remote"),
        ("http", "local"),
    ]
