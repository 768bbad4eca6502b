"""How sidecars and ingress gateways call the services of cluster peers. The time is virtual."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError, UnknownMethodError
from proconsul.domain.mesh.config_entries.messages import (
    ConfigEntryResponse,
    ServiceConfigResponse,
)
from proconsul.domain.mesh.gateways import GatewayService, IndexedGatewayServices
from proconsul.domain.mesh.requests import PeeredServiceName
from proconsul.domain.mesh.virtual_ips import TAG, IndexedImplicitUpstreams
from proconsul.domain.peering.requests import IndexedPeeredServices
from proconsul.domain.queries.types import PreparedQueryExecuteResponse
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, SECRET, ResourceSet
from proconsul.mesh.proxycfg import imports, transparent
from proconsul.rpc import methods
from tests.support.imports_support import (
    LOCAL_DB,
    Importer,
    addresses,
    bundle,
    caller,
    decoded,
    entry,
    imported,
    upstream,
    verification,
)
from tests.support.peer_support import root
from tests.support.proxy_support import running_agent, sidecar_row

pytestmark = pytest.mark.virtual_time
EAST_DB, WEST_DB = (f"db.default.{peer}.external.{peer}.consul" for peer in ("east", "west"))
TO_LOCAL = upstream("db", "", 9000)
TO_EAST = upstream("db", "east", 9001)


class Served(Importer):
    seen: list[ResourceSet]

    async def resources(self) -> ResourceSet:
        await asyncio.sleep(20)
        return self.seen[-1]


@asynccontextmanager
async def serving(proxy: c.NodeService) -> AsyncIterator[Served]:
    """The peers `east` and `west` export `db`."""
    async with running_agent() as agent:
        cluster = Served(agent.servers)
        cluster.peer(bundle("east"), imported("db", "east", "198.51.100.1"))
        cluster.peer(bundle("west"), imported("db", "west", "198.51.100.2"))
        cluster.seen = agent.serve(proxy)
        yield cluster


def names_of(peer: str) -> tuple[str, str, list[str]]:
    identity = f"spiffe://{peer}.consul/ns/default/dc/dc1/svc/db"
    return f"db.default.default.us.external.{peer}.consul", f"roots:{peer}", [identity]


async def test_a_name_means_another_service_here_and_in_each_peer() -> None:
    async with serving(caller(TO_LOCAL, TO_EAST, upstream("db", "west", 9002))) as cluster:
        found = await cluster.resources()
    clusters = decoded(found, Cluster)
    listeners = found.of_type(LISTENER)
    assert [addresses(found, name) for name in (LOCAL_DB, EAST_DB, WEST_DB)] == [
        ["10.0.0.5:21000"], ["198.51.100.1:8443"], ["198.51.100.2:8443"],
    ]  # fmt: skip
    assert verification(clusters[EAST_DB]) == names_of("east")
    assert verification(clusters[WEST_DB]) == names_of("west")
    assert verification(clusters[LOCAL_DB])[1] == "roots"
    assert root("east").encode() in found.of_type(SECRET)["roots:east"].body
    assert b"upstream_peered.db.default.east" in listeners["db?peer=east:127.0.0.1:9001"].body


@pytest.mark.parametrize(
    ("mode", "status", "expected"),
    [
        ("remote", "passing", ["198.51.100.1:8443"]),
        ("none", "passing", ["198.51.100.1:8443"]),
        ("local", "passing", ["10.0.0.9:8443"]),
        ("local", "critical", []),
    ],
)
async def test_only_the_mode_local_uses_our_gateways(
    mode: str, status: str, expected: list[str]
) -> None:
    row = replace(imported("db", "east"), checks=[c.HealthCheck(status=status)])
    async with serving(caller(upstream("db", "east", 9001, mode))) as cluster:
        cluster.peer(bundle("east"), row)
        assert addresses(await cluster.resources(), EAST_DB) == expected


@pytest.mark.parametrize(
    ("announced", "own", "is_http"),
    [("grpc", "", True), ("tcp", "", False), ("odd", "", False), ("http", "tcp", False)],
)
async def test_the_peer_announces_the_protocol_unless_the_registration_has_one(
    announced: str, own: str, is_http: bool
) -> None:
    async with serving(caller(upstream("db", "east", 9001, protocol=own))) as cluster:
        cluster.peer(bundle("east"), imported("db", "east", protocol=announced))
        listener = (await cluster.resources()).of_type(LISTENER)["db?peer=east:127.0.0.1:9001"]
    assert (b"http_connection_manager" in listener.body) == is_http


async def test_each_failover_target_has_its_own_server_name_roots_and_identities() -> None:
    async with serving(caller(TO_LOCAL)) as cluster:
        cluster.fail_over("east", "west")
        clusters = decoded(await cluster.resources(), Cluster)
        assert verification(clusters[LOCAL_DB])[:2] == (LOCAL_DB, "roots")
        assert verification(clusters[f"failover-target~1~{LOCAL_DB}"]) == names_of("east")
        assert verification(clusters[f"failover-target~2~{LOCAL_DB}"]) == names_of("west")
        cluster.register()
        cluster.peer(bundle("east"))
        found = await cluster.resources()
    west = f"failover-target~2~{LOCAL_DB}"
    assert verification(decoded(found, Cluster)[west]) == names_of("west")
    assert addresses(found, west) == ["198.51.100.2:8443"]
    assert addresses(found, LOCAL_DB) == addresses(found, f"failover-target~1~{LOCAL_DB}") == []


async def test_upstreams_share_the_cluster_of_a_peers_service_only_if_they_call_it_alike() -> None:
    redirect = entry("service-resolver", "alias", Redirect={"Service": "db", "Peer": "east"})
    through_gateways = entry("proxy-defaults", "global", MeshGateway={"Mode": "local"})
    async with serving(caller(TO_EAST, upstream("alias", "", 9002))) as cluster:
        for entries, count in (([redirect], 1), ([redirect, through_gateways], 2)):
            cluster.route("alias", *entries)
            found = await cluster.resources()
            assert sum(name.endswith(EAST_DB) for name in found.of_type(CLUSTER)) == count
            assert addresses(found, EAST_DB) == ["198.51.100.1:8443"]


async def test_an_ingress_gateway_splits_requests_between_us_and_a_peer() -> None:
    splits = [{"Weight": 50}, {"Weight": 50, "Service": "alias"}]
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "db"}]}
    link = GatewayService(
        service=c.ServiceName("db"), gateway_kind=c.INGRESS_GATEWAY, port=80, protocol="http"
    )
    async with serving(c.NodeService(c.INGRESS_GATEWAY, "in", "in")) as cluster:
        cluster.route(
            "db",
            entry("proxy-defaults", "global", Config={"protocol": "http"}),
            entry("service-splitter", "db", Splits=splits),
            entry("service-resolver", "alias", Redirect={"Service": "db", "Peer": "east"}),
        )
        ingress = entry("ingress-gateway", "in", Listeners=[listener])
        cluster.servers.set(f"{methods.CONFIG_ENTRY_GET} in", ConfigEntryResponse(entry=ingress))
        cluster.servers.set(
            methods.CATALOG_GATEWAY_SERVICES, IndexedGatewayServices(services=[link])
        )
        before = await cluster.resources()
        cluster.delete("east")
        assert (await cluster.resources()).of_type(LISTENER) != before.of_type(LISTENER)
    assert verification(decoded(before, Cluster)[EAST_DB]) == names_of("east")
    assert addresses(before, LOCAL_DB) == ["10.0.0.5:21000"]


async def test_a_prepared_query_that_fails_over_calls_the_instances_that_it_has_selected() -> None:
    rows = [imported("db", "east", host) for host in ("198.51.100.1", "198.51.100.3")]
    async with serving(caller(replace(TO_LOCAL, destination_type="prepared_query"))) as cluster:
        cluster.peer(bundle("east"), *rows)
        response = PreparedQueryExecuteResponse(service="db", nodes=rows[1:])
        cluster.servers.set(methods.PREPARED_QUERY_EXECUTE, response)
        found = await cluster.resources()
        name = "db.default.dc1.query.t.consul"
    assert verification(decoded(found, Cluster)[name]) == names_of("east")
    assert addresses(found, name) == ["198.51.100.3:8443"]


async def test_new_roots_and_new_gateways_renew_the_pool_and_change_no_listener() -> None:
    async with serving(caller(TO_EAST)) as cluster:
        cluster.peer(bundle("east"), imported("db", "east", protocol="http"))
        before = await cluster.resources()
        cluster.seen[:] = []
        rotated = bundle("east", roots=[root("east"), root("next")])
        for rows in ([], [imported("db", "east", "198.51.100.7", protocol="http")]):
            cluster.peer(rotated, *rows)
            after = await cluster.resources()
    assert addresses(after, EAST_DB) == ["198.51.100.7:8443"]
    assert root("next").encode() in after.of_type(SECRET)["roots:east"].body
    for found in cluster.seen:
        assert found.of_type(LISTENER) == before.of_type(LISTENER)
    assert decoded(before, Cluster)[EAST_DB].HasField("metadata")
    assert not decoded(after, Cluster)[EAST_DB].HasField("metadata")


async def test_only_a_deletion_replaces_the_listener_that_fails_over_to_a_peer() -> None:
    async with serving(caller(TO_LOCAL)) as cluster:
        cluster.fail_over("east")
        name = "db:127.0.0.1:9000"
        before = (await cluster.resources()).of_type(LISTENER)[name]
        for row in (bundle("east", "t.consul"), bundle("east", "new.consul"), bundle("east")):
            cluster.peer(row)
            assert (await cluster.resources()).of_type(LISTENER)[name] == before
        cluster.delete("east")
        after = await cluster.resources()
    assert after.of_type(LISTENER)[name] != before
    assert "roots:east" not in after.of_type(SECRET)


@pytest.mark.parametrize(
    ("query", "response"),
    [
        (f"{methods.PEERING_TRUST_BUNDLE} east", UnknownMethodError()),
        (f"{methods.PEERING_TRUST_BUNDLE} east", PermissionDeniedError()),
        ("db.dc1?peer=east", PermissionDeniedError()),
        # A server without peering ignores the peer's name.
        ("db.dc1?peer=east", c.IndexedCheckServiceNodes(nodes=[sidecar_row("db", "10.0.0.5")])),
    ],
)
async def test_servers_that_cannot_describe_a_peer_fail_only_its_calls(
    query: str, response: Any
) -> None:
    async with serving(caller(TO_LOCAL, TO_EAST)) as cluster:
        cluster.servers.set(query, response)
        found = await cluster.resources()
    (name,) = (name for name in found.of_type(CLUSTER) if ".external." in name)
    assert (addresses(found, name), addresses(found, LOCAL_DB)) == ([], ["10.0.0.5:21000"])


async def test_a_host_name_outlasts_a_failure_of_dns_but_cannot_turn_local(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    records: list[str] = []

    async def look_up(_host: str, _purpose: str) -> list[str]:
        await asyncio.sleep(0 if records else 1000)
        return records

    monkeypatch.setattr(imports, "addresses_of", look_up)
    async with serving(caller(TO_EAST)) as cluster:
        for records[:], expected in (
            ([], []),
            (["203.0.113.1", "2001:db8::1"], ["203.0.113.1:8443"]),
            ([], ["203.0.113.1:8443"]),
            (["127.0.0.1", "169.254.169.254", "203.0.113.2"], ["203.0.113.2:8443"]),
        ):
            cluster.peer(bundle("east"), imported("db", "east", "balancer.example"))
            assert addresses(await cluster.resources(), EAST_DB) == expected


async def test_with_servers_of_consul_a_peer_gets_only_the_virtual_ip_that_they_assigned() -> None:
    def tagged(service: str, **tags: str) -> c.CheckServiceNode:
        row = imported(service, "east")
        by_tag = {tag: c.ServiceAddress(ip) for tag, ip in tags.items()}
        return replace(row, service=replace(row.service, tagged_addresses=by_tag))

    rows = [
        tagged("db", virtual="10.0.0.5", **{TAG: "240.0.0.7"}),
        tagged("api", **{TAG: "10.0.0.6"}),
    ]
    names = [PeeredServiceName(c.ServiceName("db"), "east")]
    async with serving(caller(mode=c.TRANSPARENT)) as cluster:
        cluster.peer(bundle("east"), *rows)
        for method, response in {
            methods.INTERNAL_IMPLICIT_UPSTREAMS: UnknownMethodError(),
            methods.INTERNAL_INTENTION_UPSTREAMS: c.IndexedServiceList(),
            methods.INTERNAL_INTENTION_DESTINATIONS: c.IndexedServiceList(),
            methods.INTERNAL_PEERED_UPSTREAMS: IndexedPeeredServices(services=names),
            methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG: ServiceConfigResponse(),
        }.items():
            cluster.servers.set(method, response)
        found = await cluster.resources()
    chains = decoded(found, Listener)["outbound_listener:127.0.0.1:15001"].filter_chains
    claimed = [
        chain.filter_chain_match.prefix_ranges[0].address_prefix for chain in chains if chain.name
    ]
    assert claimed == ["240.0.0.7"]
    assert addresses(found, EAST_DB) == ["198.51.100.1:8443"]


async def test_a_peer_with_many_services_leaves_room_for_other_peers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def at(address: str, row: c.CheckServiceNode) -> c.CheckServiceNode:
        return replace(
            row, service=replace(row.service, tagged_addresses={TAG: c.ServiceAddress(address)})
        )

    monkeypatch.setattr(transparent, "IMPORTED_MAX", 6)
    async with serving(caller(mode=c.TRANSPARENT)) as cluster:
        cluster.peer(
            bundle("east"), *(at(f"240.0.1.{n}", imported(f"s{n}", "east")) for n in range(9))
        )
        cluster.peer(bundle("west"), at("240.0.0.1", imported("db", "west")))
        cluster.servers.set(
            methods.INTERNAL_IMPLICIT_UPSTREAMS, IndexedImplicitUpstreams(peers=("east", "west"))
        )
        names = (await cluster.resources()).of_type(CLUSTER)
    assert [sum(f".{peer}.external." in name for name in names) for peer in ("east", "west")] == [
        3,
        1,
    ]
