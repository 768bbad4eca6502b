"""What a real leader refuses, and what it logs, beside a server that lacks a capability."""

import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from proconsul.cluster.router import AREA_WAN
from proconsul.cluster.server_meta import parse_server
from proconsul.compat.capabilities import Capability
from proconsul.domain import requirements
from proconsul.domain.catalog.types import NodeService, ServiceConnect, ServicePort
from proconsul.domain.errors import NoLeaderError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.intentions.types import Intention, IntentionRequest
from proconsul.domain.peering.types import Peering, PeeringWriteRequest
from proconsul.server.operator import admission
from proconsul.util.errors import ProconsulError
from tests.support.edge_entries import gateway, listener
from tests.support.single_server import call, error_of, leading_server

TAGS = {"role": "consul", "build": "1.8.7:", "port": "8300", "vsn": "2", "id": "s2", "dc": "dc1"}
CONSUL = parse_server("s2", "127.0.0.2", TAGS)


@pytest.fixture(autouse=True)
def ports_are_new(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Treats `Ports` of services like a field that a later release of ours has added."""

    def forget_plans() -> None:
        requirements._plan.cache_clear()
        requirements._may_hold.cache_clear()

    monkeypatch.setattr(requirements, "GUARDED", requirements.GUARDED | Capability.SCHEMA_1_22)
    forget_plans()
    yield
    forget_plans()


def web(**sidecar: Any) -> NodeService:
    return NodeService(service="web", connect=ServiceConnect(sidecar_service={"Port": 1} | sidecar))


async def test_a_new_field_is_also_refused_in_the_definition_of_a_sidecar() -> None:
    ports = [{"Name": "http", "Port": 80}]
    async with leading_server() as server:
        server.context.replicas.joining = CONSUL
        error = await error_of(server, "Catalog.Register", service=web(Ports=ports))
        assert "cannot store Service.Connect.SidecarService.Ports" in error
        server.context.replicas.joining = None
        await call(server, "Catalog.Register", service=web(Ports=ports))
        assert server.store.catalog.instance("n1", "web").connect == web(Ports=ports).connect


async def test_an_empty_value_of_a_new_field_is_no_change_for_any_replica() -> None:
    async with leading_server() as server:
        await call(server, "Catalog.Register", service=web())
        before = server.store.catalog.instance("n1", "web")
        await call(server, "Catalog.Register", service=web(Ports=[]))
        assert server.store.catalog.instance("n1", "web") == before


def test_an_intention_needs_no_newer_server_for_check_and_set() -> None:
    request = IntentionRequest(op="delete", intention=Intention(id=str(uuid.uuid4())), cas=7)
    assert requirements.requirements(request) == []


async def test_only_new_fields_wait_until_gossip_knows_the_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with leading_server() as server:
        monkeypatch.setattr(server.router, "server_at", lambda *_: None)
        server.routes.check_write("dc1", NodeService(socket_path="/run/web.sock"))
        with pytest.raises(NoLeaderError):
            server.routes.check_write("dc1", NodeService(ports=[ServicePort("http", 80)]))


@pytest.mark.parametrize(
    ("other", "release"),
    [
        (CONSUL, "Consul 1.8"),
        (parse_server("s2", "127.0.0.2", TAGS | {"build": "1.15.4:"}), "Consul 1.9 to 1.15"),
    ],
)
async def test_peering_is_refused_beside_a_server_that_lacks_it(other: Any, release: str) -> None:
    command = PeeringWriteRequest(Peering(str(uuid.uuid4()), "east"))
    entries = (
        {"Kind": "exported-services", "Name": "default"},
        {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}},
    )
    async with leading_server() as server:
        server.context.replicas.joining = other
        with pytest.raises(ProconsulError, match=f"{release}, which cannot store peerings: .* s2"):
            await server.context.apply(MessageType.PEERING_WRITE, command)
        for entry in map(from_map, entries):
            assert release in await error_of(server, "ConfigEntry.Apply", entry=entry)


@pytest.mark.parametrize(("build", "declines"), [("1.15.4:", True), ("1.16.4:", False)])
async def test_a_new_server_declines_its_vote_only_if_an_older_consul_has_a_peering(
    monkeypatch: pytest.MonkeyPatch, build: str, declines: bool
) -> None:
    consul = parse_server("s2", "127.0.0.2", TAGS | {"build": build})
    assert consul
    monkeypatch.setattr(admission, "has_vote", lambda *_: False)
    async with leading_server() as server:
        guard = admission.QuorumGuard(server.context, server.raft, lambda _: [consul])
        assert not guard.declines_vote()
        command = PeeringWriteRequest(Peering(str(uuid.uuid4()), "east"))
        await server.context.apply(MessageType.PEERING_WRITE, command)
        assert guard.declines_vote() == declines


@pytest.mark.parametrize("tags", [{"build": "1.16.4:"}, {"build": "1.22.0:"}])
async def test_no_deletion_of_a_secondarys_exports_reaches_a_server_that_would_redirect_it(
    tags: dict[str, str],
) -> None:
    other = parse_server("s2", "127.0.0.2", TAGS | tags | {"dc": "dc2"})
    assert other
    async with leading_server() as server:
        server.router.add_server(AREA_WAN, other)
        entry = from_map({"Kind": "exported-services", "Name": "default"})
        error = await error_of(server, "ConfigEntry.Delete", datacenter="dc2", entry=entry)
        assert "nothing was written to dc2" in error


async def test_a_later_protocol_or_field_of_a_gateway_is_refused_beside_consul() -> None:
    async with leading_server() as server:
        server.context.replicas.joining = parse_server("s2", "::1", TAGS | {"build": "1.16.4:"})
        for written, error in (
            (gateway(listener("a", 80, Protocol="grpc")), "knows no listeners with the Protocol"),
            (gateway() | {"ExtAuthz": {"Enabled": False}}, "ExtAuthz: replace the server s2"),
        ):
            assert error in await error_of(server, "ConfigEntry.Apply", entry=from_map(written))
