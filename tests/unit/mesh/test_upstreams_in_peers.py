"""Registrations and config entries that name a peer, and dataplanes that call one through a real state."""

import uuid
from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.client.models import AgentService
from proconsul.config.decode import decode
from proconsul.config.schema import SERVICE
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.validate import _wrong_upstreams
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.resolve import merged, request_for, resolve
from proconsul.domain.peering import types as p
from proconsul.domain.peering.requests import ServiceBundlesQuery
from proconsul.mesh.builtin_proxy.config import from_registration
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.util.command_errors import CommandError
from tests.support.imports_support import (
    GATEWAY,
    addresses,
    bundle,
    caller,
    decoded,
    entry,
    imported,
    upstream,
)
from tests.support.mesh_in_memory import MeshInMemory, settle
from tests.support.proxy_support import chain_of

EAST_DB = "db.default.east.external.east.consul"


def test_an_upstream_names_a_peer_or_a_datacenter_and_each_peer_once() -> None:
    local, east, west = (
        upstream("db", peer, port) for port, peer in enumerate(("", "east", "west"), 1)
    )
    assert not list(_wrong_upstreams([local, east, west]))
    for wrong, text in (
        (replace(west, datacenter="dc2"), "both destination peer and datacenter"),
        (replace(west, destination_type="prepared_query"), "name the peer in the query"),
        (replace(east, local_bind_port=9), "duplicates"),
    ):
        assert text in "".join(_wrong_upstreams([east, wrong]))


def test_a_file_can_name_the_peer_of_an_upstream() -> None:
    row = {"destination_name": "db", "destination_peer": "east", "local_bind_port": 1}
    found = decode({"proxy": {"upstreams": [row]}}, SERVICE, "web.hcl")
    assert found["proxy"]["upstreams"][0]["destination_peer"] == "east"


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"Redirect": {"Peer": "east"}}, "Redirect.Peer defined without Redirect.Service"),
        (
            {"Redirect": {"Service": "a", "Peer": "east", "Datacenter": "dc2"}},
            "with Redirect.Datacenter",
        ),
        (
            {"Redirect": {"Service": "a", "Peer": "east", "ServiceSubset": "v1"}},
            "with Redirect.ServiceSubset",
        ),
        (
            {"Failover": {"*": {"Targets": [{"Peer": "east", "Datacenter": "dc2"}]}}},
            "Peer cannot be set with Data",
        ),
        (
            {"Failover": {"*": {"Targets": [{"Peer": "east", "ServiceSubset": "v1"}]}}},
            "Peer cannot be set with Serv",
        ),
    ],
)
def test_a_target_in_a_peer_has_no_datacenter_or_subset(
    fields: dict[str, Any], problem: str
) -> None:
    assert problem in next(entry("service-resolver", "db", **fields).problems())


def test_a_target_in_a_peer_ends_the_chain() -> None:
    alias = entry("service-resolver", "alias", Redirect={"Service": "db", "Peer": "east"})
    local = entry("service-resolver", "db", Redirect={"Service": "other"})
    (target,) = (chain_of("alias", alias, local).targets or {}).values()
    assert (target.service, target.peer) == ("db", "east")


def test_an_override_applies_to_one_peer_and_no_entry_sets_the_protocol_of_a_peer() -> None:
    overrides = [
        {"Name": "db", "ConnectTimeoutMs": 1},
        {"Name": "db", "Peer": "east", "ConnectTimeoutMs": 2, "MeshGateway": {"Mode": "local"}},
    ]
    central = {"Overrides": overrides, "Defaults": {"ConnectTimeoutMs": 3}}
    entries = {
        "web": entry("service-defaults", "web", UpstreamConfig=central),
        "db": entry("service-defaults", "db", Protocol="grpc"),
        "global": entry("proxy-defaults", "global", Config={"protocol": "http"}),
    }
    sidecar = caller(*(upstream("db", peer, 1) for peer in ("", "east", "west")))
    found = merged(sidecar, resolve(request_for(sidecar), lambda _, name: entries.get(name)))
    assert not list(entries["web"].problems())
    assert [(row.mesh_gateway.mode, row.config) for row in found.proxy.upstreams or ()] == [
        ("", {"protocol": "grpc", "connect_timeout_ms": 1}),
        ("local", {"connect_timeout_ms": 2}),
        ("", {"connect_timeout_ms": 3}),
    ]


def test_the_built_in_proxy_refuses_an_upstream_in_a_peer() -> None:
    row = {"DestinationName": "db", "DestinationPeer": "east", "LocalBindPort": 1}
    with pytest.raises(CommandError, match="cannot call a cluster peer"):
        from_registration(
            AgentService.from_raw({"ID": "web", "Port": 2, "Proxy": {"Upstreams": [row]}})
        )


def import_db(mesh: MeshInMemory) -> None:
    peering = p.Peering(
        str(uuid.UUID(int=1)), "east", meta={"a": "b"}, peer_server_addresses=["192.0.2.1:1"]
    )
    mesh.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(peering))
    mesh.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(bundle("east")))
    service = imported("db", "east").service
    request = c.RegisterRequest(node="n", address="198.51.100.1", service=service, peer_name="east")
    mesh.apply(MessageType.REGISTER, request)


@pytest.mark.virtual_time
@pytest.mark.parametrize("mode", ["", c.TRANSPARENT])
async def test_a_dataplane_calls_a_service_as_soon_as_it_is_imported(mode: str) -> None:
    override = {"Name": "db", "Peer": "east", "Limits": {"MaxConnections": 7}}
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.write("service-defaults", "web", UpstreamConfig={"Overrides": [override]})
        mesh.register(caller(*([] if mode else [upstream("db", "east", 9000)]), mode=mode))
        mesh.set_token("web")
        served = mesh.serve(scope, "web")
        await settle()
        assert served
        import_db(mesh)
        await settle()
        address = mesh.store.tables.virtual_ips["east", "db"].address_in(
            mesh.store.tables.virtual_network
        )
    limits = decoded(served["web"], Cluster)[EAST_DB].circuit_breakers.thresholds[0]
    assert (addresses(served["web"], EAST_DB), limits.max_connections.value) == (
        ["198.51.100.1:8443"],
        7,
    )
    assert (address in str(decoded(served["web"], Listener))) == bool(mode)


@pytest.mark.virtual_time
async def test_only_a_gateways_token_learns_the_addresses_of_peers_without_peering_read() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        import_db(mesh)
        mesh.register(GATEWAY)
        for name in ("gateway", "web"):
            mesh.set_policy(name, f'service "{name}" {{ policy = "write" }}')
            mesh.set_token(name, name)

        def dialed(service: str, token: str) -> Any:
            request = ServiceBundlesQuery(datacenter="dc1", service_name=service, token=token)
            return mesh.http.forwarder.call(methods.INTERNAL_DIALED_PEERINGS, request)

        (row,) = (await dialed("gateway", "gateway")).peerings
        assert (row.addresses, row.id, row.meta) == (["192.0.2.1:1"], "", None)
        for service in ("gateway", "web"):
            with pytest.raises(PermissionDeniedError):
                await dialed(service, "web")
