"""Every kind of proxy closes the connections that may lead to a revoked machine (docs/design/envoy.md)."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from copy import replace

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.peering import types as p
from proconsul.mesh.envoy.resources import LISTENER
from proconsul.mesh.envoy.tls import ProxyTrust
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.mesh.xds.retirement import ListenerRecord, next_listener
from proconsul.runtime.scope import TaskScope
from tests.support.edge_entries import gateway, http_route, listener, rule
from tests.support.mesh_in_memory import READS_ALL, MeshInMemory, settle, sidecar
from tests.support.peer_support import root

pytestmark = pytest.mark.virtual_time


class Mesh(MeshInMemory):
    """The services `db` and `api`, and one proxy that calls them."""

    def __init__(self, scope: TaskScope) -> None:
        super().__init__(scope)
        self._scope = scope
        self._withdrawals = Counter[str]()
        self.cutoffs = asyncio.Queue[Cutoffs]()
        self._records: dict[str, ListenerRecord] = {}
        self.write("proxy-defaults", "global", Config={"protocol": "http"})
        for name in ("db", "api"):
            self.register(sidecar(name, "other"))
            self.register(c.NodeService(id=f"{name}-app", service=name))
            self.allow(name, "*")

    async def start(self, proxy: c.NodeService) -> None:
        self.set_policy("all", f'mesh = "write" {READS_ALL}')
        self.set_token(proxy.id)
        self.register(proxy)
        self._served = self.serve(self._scope, proxy.id)
        await self.closed_chains()

    async def closed_chains(self) -> set[str]:
        """Sends the next listeners. Returns `LISTENER CHAIN` for each chain that Envoy would remove."""
        await settle()
        closed: set[str] = set()
        (resources,) = self._served.values()
        for name, resource in resources.of_type(LISTENER).items():
            before = self._records.get(name)
            update = next_listener(resource.body, before, 1)
            assert b"callees" not in update.body
            self._records[name] = update.record
            kept = {chain.name for chain in update.record.chains}
            gone = {chain.name for chain in before.chains} - kept if before else ()
            closed |= {f"{name} {chain}" for chain in gone}
        return closed

    async def withdraw(self, service: str) -> set[str]:
        self._withdrawals[service] += 1
        counts = CalledCutoffs(self._withdrawals.total(), dict(self._withdrawals))
        self.cutoffs.put_nowait(Cutoffs(called={"dc1": counts}))
        return await self.closed_chains()


@pytest.fixture
async def mesh(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Mesh]:
    from_servers = fetch.trust

    async def trust(query: ProxyQuery) -> ProxyTrust | None:
        if query.value is None:
            return await from_servers(query)
        known: ProxyTrust = query.value
        return replace(known, cutoffs=await found.cutoffs.get())

    monkeypatch.setattr(fetch, "trust", trust)
    async with TaskScope("mesh") as scope:
        found = Mesh(scope)
        yield found


def sidecar_with_upstreams(_mesh: Mesh) -> c.NodeService:
    return sidecar("web", "db", "api")


def transparent_sidecar(_mesh: Mesh) -> c.NodeService:
    return sidecar("web")


def ingress_gateway(mesh: Mesh) -> c.NodeService:
    ports = [
        {"Port": port, "Protocol": "http", "Services": [{"Name": name}]}
        for port, name in enumerate(("db", "api"), 80)
    ]
    mesh.write("ingress-gateway", "in", Listeners=ports)
    return c.NodeService(c.INGRESS_GATEWAY, "in", "in")


def api_gateway(mesh: Mesh) -> c.NodeService:
    entries = [gateway(listener("db", 80), listener("api", 81))]
    for name in ("db", "api"):
        parents = [{"Name": "edge", "SectionName": name}]
        entries.append(http_route(name, rule(name), Parents=parents))
    for entry in entries:
        mesh.write(entry["Kind"], entry["Name"], **entry)
    return c.NodeService(c.API_GATEWAY, "edge", "edge")


def gateway_for_a_peer(mesh: Mesh) -> c.NodeService:
    peering = p.Peering("00000000-0000-0000-0000-000000000001", "acme")
    mesh.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(peering))
    bundle = p.TrustBundle("acme.consul", "acme", root_pems=[root("acme")])
    mesh.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(bundle))
    mesh.write("service-defaults", "db", Protocol="tcp")
    services = [{"Name": name, "Consumers": [{"Peer": "acme"}]} for name in ("db", "api")]
    mesh.write("exported-services", "default", Services=services)
    return c.NodeService(c.MESH_GATEWAY, "gw", "gw", port=1)


@pytest.mark.parametrize(
    "caller",
    [sidecar_with_upstreams, transparent_sidecar, ingress_gateway, api_gateway, gateway_for_a_peer],
)
async def test_each_withdrawal_closes_only_the_chains_that_call_its_service(
    mesh: Mesh, caller: Callable[[Mesh], c.NodeService]
) -> None:
    await mesh.start(caller(mesh))
    assert not await mesh.withdraw("cron")
    of_db = await mesh.withdraw("db")
    of_api = await mesh.withdraw("api")
    again = await mesh.withdraw("db")
    assert of_db
    assert of_api
    assert _given_names(of_db).isdisjoint(_given_names(of_api))
    assert _given_names(again) == _given_names(of_db)


def _given_names(chains: set[str]) -> set[str]:
    return {name.partition("#")[0] for name in chains}


async def test_a_connection_is_closed_for_each_service_that_it_was_ever_routed_to(
    mesh: Mesh,
) -> None:
    await mesh.start(sidecar("web", "shop"))
    assert not await mesh.withdraw("db")
    for service in ("db", "api"):
        mesh.write("service-resolver", "shop", Redirect={"Service": service})
        assert not await mesh.closed_chains()
    assert await mesh.withdraw("db")
    assert not await mesh.withdraw("db")
    assert await mesh.withdraw("api")
