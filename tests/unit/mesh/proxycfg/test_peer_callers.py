"""What proxies ask the servers about calling peers. `test_envoy_peer_callers.py` has the effects."""

import asyncio
from copy import replace

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.extensions.filters.network.tcp_proxy.v3.tcp_proxy_pb2 import TcpProxy
from envoy.extensions.transport_sockets.tls.v3.secret_pb2 import Secret
from envoy.extensions.transport_sockets.tls.v3.tls_spiffe_validator_config_pb2 import (
    SPIFFECertValidatorConfig,
)

from proconsul.domain import errors
from proconsul.domain.catalog.types import (
    MESH_GATEWAY,
    ConnectProxyConfig,
    HealthCheck,
    NodeService,
    RegisterRequest,
)
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.intentions.types import ALLOW, IndexedIntentionMatches, Intention
from proconsul.domain.peering import types as p
from proconsul.domain.peering.requests import IndexedTrustBundles
from proconsul.mesh.envoy import tls
from proconsul.mesh.envoy.resources import CLUSTER, LISTENER, SECRET, ResourceSet
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.interop.peer_callers_support import Authority
from tests.support.mesh_in_memory import NODE, MeshInMemory, settle, sidecar
from tests.support.peer_support import root
from tests.support.proxy_support import running_agent
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

DB = replace(sidecar("db"), proxy=ConnectProxyConfig(destination_service_name="db"))
GATEWAY = NodeService(MESH_GATEWAY, id="gw", service="gw", port=1)
ACME = p.TrustBundle("acme.consul", "acme", root_pems=[root("acme")])
ALLOWS_ACME = Intention(
    source_namespace="default",
    source_name="web",
    source_peer="acme",
    destination_name="db",
    action=ALLOW,
)


def server_names(resources: ResourceSet) -> set[str]:
    """Returns the names for peers in the listeners, without our trust domain."""
    listeners = (Listener.FromString(row.body) for row in resources.of_type(LISTENER).values())
    matches = (chain.filter_chain_match for row in listeners for chain in row.filter_chains)
    names = (name for match in matches for name in match.server_names if ".acme.external." in name)
    return {name.partition(".external.")[0] for name in names}


async def test_proxies_without_agents_follow_exports_and_the_deletion_of_a_peering() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        for proxy in (DB, sidecar("api", "x"), GATEWAY):
            mesh.register(proxy)
            mesh.set_token(proxy.id)
        mesh.register(NodeService(id="application", service="api"))
        mesh.write("service-defaults", "api", Protocol="http")
        peering = p.Peering("00000000-0000-0000-0000-000000000001", "acme")
        mesh.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(peering))
        mesh.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(ACME))
        served = mesh.serve(scope, "db", "api", "gw")

        async def export(*names: str) -> list[set[str]]:
            services = [{"Name": name, "Consumers": [{"Peer": "acme"}]} for name in names]
            mesh.write("exported-services", "default", Services=services)
            await settle()
            return [server_names(served[name]) for name in ("db", "api", "gw")]

        assert await export() == [set(), set(), set()]
        assert await export("db") == [
            {"*.default.default.acme"},
            set(),
            {"db.default.default.acme"},
        ]
        assert "leaf:mesh-gateway" not in served["gw"].of_type(SECRET)
        assert all(await export("*"))
        assert "leaf:mesh-gateway" in served["gw"].of_type(SECRET)
        mesh.apply(MessageType.PEERING_TERMINATE, p.TerminateRequest(peering.id))
        await settle()
        assert not any(map(server_names, served.values()))


async def test_a_peers_connection_leads_nowhere_while_no_instance_is_healthy() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        mesh.register(DB)
        mesh.register(GATEWAY)
        mesh.set_token(GATEWAY.id)
        peering = p.Peering("00000000-0000-0000-0000-000000000001", "acme")
        mesh.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(peering))
        mesh.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(ACME))
        export = {"Name": "db", "Consumers": [{"Peer": "acme"}]}
        mesh.write("exported-services", "default", Services=[export])
        served = mesh.serve(scope, "gw")
        for status in ("passing", "critical", "warning"):
            check = HealthCheck(NODE, "up", "up", status, service_id=DB.id)
            mesh.apply(
                MessageType.REGISTER, RegisterRequest(node=NODE, address="10.9.0.1", check=check)
            )
            await settle()
            (listener,) = served["gw"].of_type(LISTENER).values()
            chains = Listener.FromString(listener.body).filter_chains
            (chain,) = (row for row in chains if ".acme.external." in row.name)
            cluster = TcpProxy.FromString(chain.filters[-1].typed_config.value).cluster
            assert (cluster in served["gw"].of_type(CLUSTER)) == (status != "critical")


@pytest.mark.parametrize("proxy", [DB, GATEWAY], ids=["sidecar", "gateway"])
@pytest.mark.parametrize("error", [errors.UnknownMethodError("a"), errors.PeeringDisabledError()])
async def test_servers_without_peering_delay_no_proxy_and_are_asked_once_a_minute(
    proxy: NodeService, error: Exception
) -> None:
    clock = asyncio.get_running_loop().time
    unknown = (methods.PEERING_TRUST_BUNDLES, methods.INTERNAL_EXPORTED_SERVICES)
    async with running_agent() as agent:
        for method in unknown:
            agent.servers.set(method, error)
        started = clock()
        seen = agent.serve(proxy)
        await until(lambda: bool(seen))
        assert clock() - started < 0.2
        await asyncio.sleep(50)
        assert all(
            sum(name == method for name, _ in agent.servers.calls) <= 2 for method in unknown
        )


@pytest.mark.parametrize(("version", "is_kept"), [("1", True), ("2", False), ("", False)])
async def test_a_peer_stays_for_ten_seconds_if_only_a_route_has_changed(
    version: str, is_kept: bool
) -> None:
    async with running_agent() as agent:
        seen = agent.serve(DB)
        accepted = []
        for bundles, current in (([ACME], "1"), *[([], version)] * 3):
            response = IndexedTrustBundles(bundles=bundles, exports_version=current)
            agent.servers.set(methods.PEERING_TRUST_BUNDLES, response)
            await settle()
            accepted.append(bool(server_names(seen[-1])))
        assert accepted == [True, is_kept, is_kept, False]


async def test_a_sidecar_sends_no_query_for_peers_in_a_datacenter_without_any() -> None:
    async with running_agent() as agent:
        agent.servers.set(
            methods.INTENTION_MATCH, IndexedIntentionMatches(matches=[[]], has_peers=False)
        )
        seen = agent.serve(DB)
        await until(lambda: bool(seen))
        assert methods.PEERING_TRUST_BUNDLES not in dict(agent.servers.calls)


async def test_a_sidecar_keeps_its_peers_in_an_outage_but_not_without_the_permission(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with running_agent() as agent:
        agent.servers.set(methods.PEERING_TRUST_BUNDLES, IndexedTrustBundles(bundles=[ACME]))
        seen = agent.serve(DB)
        for error, is_kept in (
            (errors.NoLeaderError(), True),
            (errors.PermissionDeniedError(), False),
        ):
            await settle()
            agent.servers.set(methods.PEERING_TRUST_BUNDLES, error)
            await settle()
            assert bool(server_names(seen[-1])) == is_kept
            assert ("every peer is left out: the proxy's token" in caplog.text) != is_kept


async def test_a_peer_that_copies_a_trust_domain_has_no_effect_on_the_roots_of_its_owner() -> None:
    copy = replace(ACME, peer_name="evil", root_pems=[root("acme"), root("evil")], create_index=1)
    rotated = replace(ACME, root_pems=[root("new")], create_index=2)
    async with running_agent() as agent:
        bundles = IndexedTrustBundles(bundles=[rotated, copy])
        agent.servers.set(methods.PEERING_TRUST_BUNDLES, bundles)
        seen = agent.serve(DB)
        await until(lambda: bool(seen))
    secret = Secret.FromString(seen[0].of_type(SECRET)["callers:acme"].body)
    assert secret.validation_context.trusted_ca.inline_string == root("new")


async def test_a_peer_that_changes_its_names_closes_no_connection_of_our_services() -> None:
    api = replace(DB, proxy=replace(DB.proxy, config={"protocol": "http"}))
    matches = IndexedIntentionMatches(matches=[[ALLOWS_ACME]])
    chains = []
    async with running_agent() as agent:
        agent.servers.set(methods.INTENTION_MATCH, matches)
        seen = agent.serve(api)
        for bundle in (ACME, replace(ACME, trust_domain="new.consul", exported_partition="new")):
            agent.servers.set(methods.PEERING_TRUST_BUNDLES, IndexedTrustBundles(bundles=[bundle]))
            await settle()
            (listener,) = seen[-1].of_type(LISTENER).values()
            chains.append(Listener.FromString(listener.body).filter_chains)
    changed = [chain.name for chain in chains[0] if chain not in chains[1]]
    assert changed
    assert all("acme" in name for name in changed)


@pytest.mark.parametrize(
    ("config", "has_chain"),
    [
        ({"max_inbound_connections": 9}, True),
        ({"envoy_public_listener_json": '{"name": "own", "filter_chains": [{}]}'}, False),
    ],
)
async def test_a_peer_keeps_its_chain_with_a_connection_limit_but_not_in_a_custom_listener(
    config: dict[str, object], has_chain: bool
) -> None:
    async with running_agent() as agent:
        agent.servers.set(methods.PEERING_TRUST_BUNDLES, IndexedTrustBundles(bundles=[ACME]))
        seen = agent.serve(replace(DB, proxy=replace(DB.proxy, config=config)))
        await until(lambda: bool(seen))
    assert bool(server_names(seen[0])) == has_chain
    assert any("access for peers" in problem for problem in seen[0].problems) != has_chain


def test_callers_may_have_each_trust_domain_of_a_datacenter_that_moves_to_another_mesh() -> None:
    (secret,) = tls.callers_secret(
        tls.ProxyTrust("new.consul", root("new") + root("old"), ("old.consul",))
    )
    validator = Secret.FromString(secret.body).validation_context.custom_validator_config
    config = SPIFFECertValidatorConfig.FromString(validator.typed_config.value)
    assert [domain.name for domain in config.trust_domains] == ["new.consul", "old.consul"]


def test_a_root_without_its_issuer_gets_the_validator_that_accepts_such_an_anchor() -> None:
    intermediate = Authority("t.consul").leaf("any").cert_pem
    (secret,) = tls.callers_secret(tls.ProxyTrust("t.consul", intermediate))
    assert (
        Secret.FromString(secret.body).validation_context.trusted_ca.inline_string == intermediate
    )
