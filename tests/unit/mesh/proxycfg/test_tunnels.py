"""Which proxies get reverse tunnels, whom they trust, and that none dials an outbound-only site.

See docs/design/tunnels.md.
"""

import asyncio
from copy import replace
from typing import Any

import pytest
from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.core.v3.health_check_pb2 import UNHEALTHY
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy
from envoy.extensions.transport_sockets.tls.v3.tls_pb2 import DownstreamTlsContext

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.mesh.ca.anchors import AnchorSet, Cutoffs, MeshAnchors, TrustAnchor
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.mesh.envoy.leases import are_renewed, pop_leases
from proconsul.mesh.envoy.mesh_gateway import RemoteDatacenter
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, ResourceSet
from proconsul.mesh.envoy.tls import ProxyTrust
from proconsul.mesh.envoy.tunnels import loopback_hosts, short_send_queue
from proconsul.mesh.proxycfg.tunnels import tunnel_peer
from proconsul.mesh.splicer_plan import SERVICES_PORT, SplicerPlan
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.support.proxy_support import ENVIRONMENT, Agent, chain_of, running_agent, sidecar_row
from tests.unit.mesh.proxycfg.test_proxy_isolation import TO_DB, sidecar

PRIVATE = "192.168.1.7"
EXPOSING = {c.META_WAN_FEDERATION: "1"}
GATEWAY = c.NodeService(c.MESH_GATEWAY, id="gateway", service="gateway", port=8443, meta=EXPOSING)
AT_RELAY = {"is_relay": True, "outbound_only": ("dc2",)}
AT_SPOKE = {"tunnels_to": ("dc2",), "outbound_only": ("dc1",)}
MEMBERS = ProxyTrust("t.consul", "federation")
WITH_BRANCH = replace(MEMBERS, branches={"dc2": "own", "dc3": "another"})
FROM_OLDER_SERVER = replace(WITH_BRANCH, cutoffs=Cutoffs(branches={"dc2": 5}))
COUNTED = replace(WITH_BRANCH, cutoffs=Cutoffs(tunnels={"dc2": 0}))
DC2 = RemoteDatacenter("dc2", (), ())


def routes(**fields: Any) -> c.DatacenterIndexedCheckServiceNodes:
    nodes = [sidecar_row("gateway", PRIVATE, meta=EXPOSING)]
    return c.DatacenterIndexedCheckServiceNodes(
        datacenter_nodes={"dc2": nodes}, next_hops={"dc2": ("dc2",)}, **fields
    )


def text_of(resources: ResourceSet) -> str:
    rows = (row for by_name in resources.by_type.values() for row in by_name.values())
    return "".join(row.body.decode("latin-1") for row in rows)


async def gateway_text(
    fields: dict[str, Any], *, splicer: str = "/run/splicer", has_leaf: bool = True
) -> str:
    anchors = MeshAnchors(trust_domain="t.consul", federation=AnchorSet((TrustAnchor("root"),)))
    async with running_agent() as agent:
        agent.servers.unsigned = {} if has_leaf else {"": PermissionDeniedError()}
        agent.servers.set(methods.CONNECT_CA_ANCHORS, anchors)
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, routes(**fields))
        seen = agent.serve(GATEWAY, splicer_directory=splicer)
        await asyncio.sleep(10)
    return text_of(seen[-1])


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("fields", "has_tunnel", "dials"),
    [
        ({"is_relay": True}, False, True),
        ({"outbound_only": ("dc2",)}, False, False),
        (AT_RELAY, True, False),
        (AT_SPOKE, True, True),
    ],
)
async def test_only_relays_and_outbound_only_sites_have_tunnels(
    fields: dict[str, Any], has_tunnel: bool, dials: bool
) -> None:
    text = await gateway_text(fields)
    assert Banner.READY in text
    assert "reverse" not in text
    assert ("tunnel" in text) is has_tunnel
    assert (PRIVATE in text) is dials


@pytest.mark.virtual_time
@pytest.mark.parametrize("fields", [AT_RELAY, AT_SPOKE])
async def test_a_gateway_that_cannot_have_tunnels_routes_and_says_why(
    fields: dict[str, Any],
) -> None:
    text = await gateway_text(fields, splicer="")
    assert Banner.TUNNELS_UNSUPPORTED in text
    assert "spare-" not in text
    assert (PRIVATE in text) is (fields is AT_SPOKE)
    assert Banner.TUNNELS_UNCERTIFIED in await gateway_text(fields, has_leaf=False)


@pytest.mark.virtual_time
@pytest.mark.parametrize("splicer", ["/run/splicer", ""])
async def test_behind_a_proxy_only_the_splicer_gets_the_names_of_gateways(splicer: str) -> None:
    anchors = MeshAnchors(trust_domain="t.consul", federation=AnchorSet((TrustAnchor("root"),)))
    gateways = routes(**AT_SPOKE)
    gateways.datacenter_nodes["dc2"].append(sidecar_row("gateway", "hq.invalid", meta=EXPOSING))
    async with TaskScope("proxies") as scope:
        agent = Agent(scope, replace(ENVIRONMENT, http_proxy_file="/proxy"))
        agent.servers.set(methods.CONNECT_CA_ANCHORS, anchors)
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, gateways)
        seen = agent.serve(GATEWAY, splicer_directory=splicer)
        await asyncio.sleep(10)
    text = text_of(seen[-1])
    assert PRIVATE not in text
    assert "hq.invalid" not in text
    if splicer:
        check = Cluster.FromString(seen[-1].of_type(CLUSTER)["splicer"].body).health_checks[0]
        plan = SplicerPlan.decode(bytes.fromhex(check.tcp_health_check.send.text))
        assert {row.host for row in plan.proxied} == {PRIVATE, "hq.invalid"}
        assert all(row.stand_in in text for row in plan.proxied)
        assert [row.spare_s_max for row in plan.relays] == [50, 50]


@pytest.mark.virtual_time
async def test_each_socket_of_the_splicer_is_behind_the_certificate_and_lease_of_its_site() -> None:
    anchors = MeshAnchors(trust_domain="t.consul", federation=AnchorSet((TrustAnchor("root"),)))
    gateways = routes(is_relay=True, outbound_only=("dc2", "dc3"))
    gateways.datacenter_nodes["dc3"] = gateways.datacenter_nodes["dc2"]
    gateways.next_hops["dc3"] = ("dc3",)
    async with running_agent() as agent:
        agent.servers.set(methods.CONNECT_CA_ANCHORS, anchors)
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, gateways)
        seen = agent.serve(GATEWAY, splicer_directory="/run/splicer")
        await asyncio.sleep(10)
    clusters = {
        name: Cluster.FromString(row.body) for name, row in seen[-1].of_type(CLUSTER).items()
    }
    payload = clusters["splicer"].health_checks[0].tcp_health_check.send.text
    sites = {row.path: row for row in SplicerPlan.decode(bytes.fromhex(payload)).sites}
    assert len({row.host for row in sites.values()}) == 2
    listener = Listener.FromString(seen[-1].of_type(LISTENER)["default:0.0.0.0:8443"].body)
    assert short_send_queue() in listener.socket_options
    for chain in (row for row in listener.filter_chains if row.name.startswith("spare-")):
        proxy = TcpProxy.FromString(chain.filters[-1].typed_config.value)
        (member,) = clusters[proxy.cluster].load_assignment.endpoints[0].lb_endpoints
        site = sites.pop(member.endpoint.address.pipe.path)
        tls = DownstreamTlsContext.FromString(chain.transport_socket.typed_config.value)
        secret = tls.common_tls_context.validation_context_sds_secret_config
        assert tls.require_client_certificate.value
        assert secret.name == f"tunnel:{site.datacenter}"
        assert pop_leases(chain).held == {f"tunnel/member/{site.datacenter}/{chain.name}": 0}
        assert (
            site.host.encode()
            in seen[-1].of_type(ENDPOINT)[f"server.{site.datacenter}.consul"].body
        )
    assert not sites


def usable_stand_ins(resources: ResourceSet) -> set[str]:
    rows = resources.by_type[ENDPOINT].values()
    return {
        member.endpoint.address.socket_address.address
        for row in rows
        for locality in ClusterLoadAssignment.FromString(row.body).endpoints
        for member in locality.lb_endpoints
        if member.endpoint.address.socket_address.port_value == SERVICES_PORT
        and member.health_status != UNHEALTHY
    }


@pytest.mark.virtual_time
async def test_a_relay_avoids_the_tunnel_of_a_gateway_while_its_check_is_critical() -> None:
    anchors = MeshAnchors(trust_domain="t.consul", federation=AnchorSet((TrustAnchor("root"),)))
    second = sidecar_row("gateway", "192.168.1.8", meta=EXPOSING)
    async with running_agent() as agent:
        agent.servers.set(methods.CONNECT_CA_ANCHORS, anchors)
        seen = agent.serve(GATEWAY, splicer_directory="/run/splicer")
        for status, usable in [("passing", 2), ("critical", 1), ("passing", 2)]:
            gateways = routes(**AT_RELAY)
            checks = [c.HealthCheck(status=status)]
            gateways.datacenter_nodes["dc2"].append(replace(second, checks=checks))
            agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, gateways)
            await asyncio.sleep(10)
            assert len(usable_stand_ins(seen[-1])) == usable


@pytest.mark.virtual_time
@pytest.mark.parametrize("mode", ["remote", "none"])
async def test_a_sidecar_calls_an_outbound_only_site_through_its_own_gateways(mode: str) -> None:
    redirect = from_map(
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc2"}}
    )
    chain = chain_of("db", redirect, mode=mode)
    async with running_agent() as agent:
        agent.servers.set("DiscoveryChain.Get db", DiscoveryChainResponse(chain=chain))
        agent.servers.set("db.dc2", c.IndexedCheckServiceNodes(nodes=[sidecar_row("db", PRIVATE)]))
        agent.servers.set(
            methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=[sidecar_row("gateway", "10.0.0.8")])
        )
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, routes())
        seen = agent.serve(sidecar(TO_DB))
        await asyncio.sleep(5)
        assert PRIVATE in text_of(seen[-1])
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, routes(**AT_RELAY))
        await asyncio.sleep(5)
    assert PRIVATE not in text_of(seen[-1])
    assert "10.0.0.8" in text_of(seen[-1])


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_own", [True, False])
async def test_a_sidecar_behind_an_http_proxy_dials_no_remote_gateway(is_own: bool) -> None:
    """Either its own agent has the setting, or the servers do."""
    redirect = from_map(
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc2"}}
    )
    chain = chain_of("db", redirect, mode="remote")
    own = c.ServiceDump(nodes=[sidecar_row("gateway", "10.0.0.8")])
    async with TaskScope("proxies") as scope:
        agent = Agent(scope, replace(ENVIRONMENT, http_proxy_file="/proxy" if is_own else ""))
        agent.servers.set("DiscoveryChain.Get db", DiscoveryChainResponse(chain=chain))
        agent.servers.set("db.dc2", c.IndexedCheckServiceNodes(nodes=[sidecar_row("db", PRIVATE)]))
        agent.servers.set(methods.INTERNAL_SERVICE_DUMP, own)
        agent.servers.set(
            methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, routes(is_behind_http_proxy=not is_own)
        )
        seen = agent.serve(sidecar(TO_DB))
        await asyncio.sleep(5)
    assert PRIVATE not in text_of(seen[-1])
    assert "10.0.0.8" in text_of(seen[-1])


@pytest.mark.virtual_time
@pytest.mark.parametrize(("fields", "timeout_ms"), [({"is_relay": True}, 5000), (AT_RELAY, 5250)])
async def test_a_handshake_gets_more_time_in_a_tunnel_than_on_a_near_link(
    fields: dict[str, Any], timeout_ms: int
) -> None:
    redirect = from_map(
        {"Kind": "service-resolver", "Name": "db", "Redirect": {"Datacenter": "dc2"}}
    )
    chain = chain_of("db", redirect, mode="local")
    gateways = [sidecar_row("gateway", host) for host in ("10.0.0.8", "10.0.0.9")]
    async with running_agent() as agent:
        agent.servers.set("DiscoveryChain.Get db", DiscoveryChainResponse(chain=chain))
        agent.servers.set("db.dc2", c.IndexedCheckServiceNodes(nodes=[sidecar_row("db", PRIVATE)]))
        agent.servers.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=gateways))
        agent.servers.set(methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, routes(**fields))
        seen = agent.serve(sidecar(TO_DB))
        await asyncio.sleep(5)
    (cluster,) = (row for name, row in seen[-1].by_type[CLUSTER].items() if "db." in name)
    assert Cluster.FromString(cluster.body).connect_timeout.ToMilliseconds() == timeout_ms


def test_a_branch_is_verified_only_by_its_own_anchors() -> None:
    assert tunnel_peer(DC2, MEMBERS).anchors_pem == "federation"
    assert tunnel_peer(DC2, WITH_BRANCH).anchors_pem == "own"
    assert tunnel_peer(DC2, WITH_BRANCH).identities == ("spiffe://t.consul/gateway/mesh/dc/dc2",)
    assert tunnel_peer(replace(DC2, is_branch=True), MEMBERS) is None
    assert tunnel_peer(DC2, replace(MEMBERS, branches={"dc2": ""})) is None


@pytest.mark.parametrize(
    ("trust", "change", "ends"),
    [
        (MEMBERS, {"roots_pem": "rotated"}, False),
        (MEMBERS, {"branches": {"dc2": "confined"}}, True),
        (MEMBERS, {"cutoffs": Cutoffs(datacenters=1, at_gateways=True)}, True),
        (MEMBERS, {"cutoffs": Cutoffs(services={"/gateway": 1})}, True),
        (MEMBERS, {"cutoffs": Cutoffs(services={"web": 1}, branches={"dc3": 1})}, False),
        (WITH_BRANCH, {"cutoffs": Cutoffs(branches={"dc2": 1})}, True),
        (WITH_BRANCH, {"cutoffs": Cutoffs(branches={"dc3": 1})}, False),
        (COUNTED, {"cutoffs": Cutoffs(branches={"dc2": 1}, tunnels={"dc2": 0})}, False),
        (COUNTED, {"cutoffs": Cutoffs(branches={"dc2": 1}, tunnels={"dc2": 1})}, True),
        (FROM_OLDER_SERVER, {"cutoffs": Cutoffs(branches={"dc2": 6}, tunnels={"dc2": 1})}, True),
    ],
)
def test_tunnels_end_when_their_certificate_may_be_in_the_wrong_hands(
    trust: ProxyTrust, change: dict[str, Any], ends: bool
) -> None:
    before = tunnel_peer(DC2, trust).leases()
    after = tunnel_peer(DC2, replace(trust, **change)).leases()
    assert are_renewed(before.held, after.held) is not ends


def test_stand_ins_are_distinct_and_no_site_moves_those_of_another() -> None:
    sites = {f"dc{number}": [f"g.dc{number}"] for number in range(1000)}
    before = loopback_hosts("/run/splicer", sites)
    sites["dc0"] = [f"{number}.dc0" for number in range(500)]
    after = loopback_hosts("/run/splicer", sites)
    assert len(set(after.values())) == 999 + 64
    assert [name for name in before if before[name] != after.get(name)] == ["g.dc0"]
