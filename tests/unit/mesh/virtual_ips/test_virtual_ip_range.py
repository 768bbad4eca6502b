"""`connect.virtual_ip_cidr_v4`: the leader stores the range, and all servers and proxies follow it."""

import random
from ipaddress import IPv4Network, ip_address
from typing import Any

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.app.server import Server
from proconsul.cluster.server_meta import ServerMeta
from proconsul.compat.capabilities import Capability
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import virtual_ips as v
from proconsul.domain.mesh.config_entries.kinds import TERMINATING_GATEWAY
from proconsul.domain.system_metadata import UPSERT, SystemMetadataEntry, SystemMetadataRequest
from proconsul.mesh.virtual_ips import allocation
from proconsul.peering.import_checks import Sender, _check_address
from proconsul.peering.import_log import _allocation_delay_s
from proconsul.runtime.scope import TaskScope
from proconsul.state.errors import StateError
from proconsul.telemetry.metrics import Metrics
from tests.support.digest_support import digests, restored
from tests.support.imports_support import decoded
from tests.support.mesh_in_memory import MeshInMemory, settle, sidecar
from tests.support.server_support import running, server_config
from tests.support.single_server import call, error_of
from tests.support.state_support import World, refused
from tests.support.waiting import until

SMALL = "10.1.0.0/29"


def setting(key: str, value: str) -> SystemMetadataRequest:
    return SystemMetadataRequest(op=UPSERT, entry=SystemMetadataEntry(key, value))


def moving_to(cidr: str) -> SystemMetadataRequest:
    return setting(v.VIRTUAL_RANGE.key(), v.VIRTUAL_RANGE.encode(v.VirtualRange(cidr)))


def allocating() -> World:
    world = World()
    for flag in v.FLAGS:
        world.command(MessageType.SYSTEM_METADATA, setting(flag, "true"))
    return world


def register(world: World, service: c.NodeService, **fields: Any) -> Any:
    request = c.RegisterRequest(node="n", address="10.9.0.1", service=service, **fields)
    return world.command(MessageType.REGISTER, request)


def tags_in(world: World) -> list[str]:
    t = world.fsm.store.tables
    nodes = (rows for catalog in (t, *t.imported.values()) for rows in catalog.services.values())
    tagged = (row.tagged_addresses or {} for rows in nodes for row in rows.values())
    return sorted(to.address for tags in tagged for to in tags.values())


def test_one_command_moves_the_addresses_of_sidecars_gateways_and_imports() -> None:
    world = allocating()
    register(world, sidecar("web"))
    register(world, sidecar("web"), peer_name="east")
    world.entry(TERMINATING_GATEWAY, "out", Services=[{"Name": "db"}])
    register(world, c.NodeService(TERMINATING_GATEWAY, "out", "out"))
    assert tags_in(world) == ["240.0.0.1", "240.0.0.2", "240.0.0.3"]
    world.command(MessageType.SYSTEM_METADATA, moving_to(SMALL))
    world.fsm = restored(b"".join(world.fsm.snapshot()))
    register(world, sidecar("api"))
    assert tags_in(world) == ["10.1.0.1", "10.1.0.2", "10.1.0.3", "10.1.0.4"]
    assert Capability.VIRTUAL_IP_RANGE in world.fsm.store.tables.needed


def test_a_range_that_conflicts_with_the_addresses_in_use_changes_nothing() -> None:
    world = allocating()
    for number in range(7):
        register(world, sidecar(f"s{number}"))
    manual = v.ServiceVirtualIP(v.AddressOwner(c.ServiceName("s0")), manual_ips=["10.2.0.9"])
    world.command(MessageType.UPDATE_VIRTUAL_IP, manual)
    before = digests(world.fsm)
    for cidr, error in {SMALL: "larger range", "10.2.0.0/24": "manual address of s0"}.items():
        assert error in refused(world.command(MessageType.SYSTEM_METADATA, moving_to(cidr)))
    assert digests(world.fsm) == before


def test_a_released_address_outside_the_new_range_is_not_used_again() -> None:
    world = allocating()
    for number in range(1, 10):
        world.entry("service-resolver", f"s{number}")
    for number in range(2, 10):
        world.entry("service-resolver", f"s{number}", "delete")
    world.command(MessageType.SYSTEM_METADATA, moving_to(SMALL))
    register(world, sidecar("s1"))
    register(world, sidecar("web"))
    assert tags_in(world) == ["10.1.0.1", "10.1.0.4"]


def test_peers_can_neither_fill_the_range_nor_lead_into_it() -> None:
    world = allocating()
    world.command(MessageType.SYSTEM_METADATA, moving_to(SMALL))
    for number in range(4):
        assert _allocation_delay_s(world.fsm.store.tables) == 0
        register(world, sidecar(f"s{number}"), peer_name="east")
    with pytest.raises(DomainError, match="no virtual IP is left"):
        _allocation_delay_s(world.fsm.store.tables)
    sender = Sender("east", "", "", False, IPv4Network(SMALL))
    _check_address("240.0.0.1", 8443, sender)
    with pytest.raises(DomainError, match="cannot connect"):
        _check_address("10.1.0.1", 8443, sender)


@pytest.mark.parametrize("seed", range(4))
def test_a_small_range_never_gives_an_address_twice_and_runs_out_only_when_full(seed: int) -> None:
    rng = random.Random(seed)
    world = allocating()
    world.command(MessageType.SYSTEM_METADATA, moving_to(SMALL))
    for _ in range(300):
        t = world.fsm.store.tables
        name = f"s{rng.randrange(20)}"
        if rng.random() < 0.05:
            cidr = rng.choice([SMALL, SMALL, "10.1.0.0/28", str(v.DEFAULT_NETWORK)])
            world.command(MessageType.SYSTEM_METADATA, moving_to(cidr))
        elif rng.random() < 0.6:
            world.entry("service-resolver", name, "delete")
        elif isinstance(world.entry("service-resolver", name), StateError):
            assert len(t.virtual_ips) == t.virtual_network.num_addresses - 2
        offsets = {v.offset_of(row.raw_ip) for row in t.virtual_ips.values()}
        assert len(offsets) == len(t.virtual_ips)
        assert all(0 < offset < t.virtual_network.num_addresses - 1 for offset in offsets)


@pytest.mark.virtual_time
async def test_proxies_route_and_reserve_only_the_range_in_use() -> None:
    def matched(proxy_id: str) -> set[str]:
        chains = decoded(newest[proxy_id], Listener)["outbound_listener:127.0.0.1:15001"]
        ranges = (
            each
            for chain in chains.filter_chains
            for each in chain.filter_chain_match.prefix_ranges
        )
        return {f"{each.address_prefix}/{each.prefix_len.value}" for each in ranges}

    async with TaskScope("test") as scope:
        mesh = MeshInMemory(scope)
        for name in ("db", "web"):
            mesh.register(sidecar(name))
            mesh.set_token(name)
        mesh.allow("db", "web")
        newest = mesh.serve(scope, "db", "web")
        await settle()
        assert matched("web") == {"240.0.0.1/32", "240.0.0.0/4", "127.0.0.0/8"}
        mesh.apply(MessageType.SYSTEM_METADATA, moving_to(SMALL))
        await settle()
        assert matched("web") == {"10.1.0.1/32", SMALL, "127.0.0.0/8"}
        assert matched("db") == {SMALL, "127.0.0.0/8"}


async def test_the_leader_applies_its_setting_once_all_servers_can(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(allocation, "BATCH_S", 0)
    server = Server(server_config("s1", bootstrap=True, virtual_ip_cidr_v4=SMALL), Metrics())
    async with running(server):
        await until(lambda: server.store.tables.virtual_network == IPv4Network(SMALL))
        replicas = server.context.replicas
        await server.context.put_record(v.VIRTUAL_RANGE, None)
        replicas.joining = ServerMeta("s2", "s2", "dc1", ("127.0.0.1", 1), build="1.16.4")
        await call(server, "Catalog.Register", service=sidecar("web"))
        await until(lambda: "has no effect yet" in caplog.text)
        assert server.store.tables.virtual_network == v.DEFAULT_NETWORK

        replicas.joining = None
        await call(server, "Catalog.Register", service=sidecar("db"))
        await until(lambda: server.store.tables.virtual_network == IPv4Network(SMALL))
        address = await call(server, "Catalog.VirtualIPForService", service_name="db")
        assert ip_address(address) in IPv4Network(SMALL)
        assign = "Internal.AssignManualServiceVIPs"
        assert "reserved" in await error_of(server, assign, service="db", manual_vips=["10.1.0.6"])
        assert not await error_of(server, assign, service="db", manual_vips=["240.0.0.1"])
