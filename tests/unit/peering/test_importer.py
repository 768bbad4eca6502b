"""What the importer stores of a peer's resources, and what it removes."""

import asyncio
from copy import replace

import pytest

from proconsul.compat.releases import CONSUL_1_16, CONSUL_2_0_4, Release
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.peering.types import TrustBundle
from proconsul.peering.import_log import BATCH_BYTES
from tests.support.peer_support import (
    EAST,
    WEST,
    Leader,
    bundle,
    instance,
    listing,
    root,
    servers,
    service,
    sidecar,
)

pytestmark = pytest.mark.virtual_time
NODE_ID = "abcdef00-0000-0000-0000-000000000001"


@pytest.fixture
async def leader() -> Leader:
    return await Leader().start()


async def test_an_instance_is_stored_in_the_catalog_of_its_peer_only(leader: Leader) -> None:
    east = await leader.importer()
    sent = instance("web", c.Node(NODE_ID, "n1", "10.1.0.1", peer_name="west"), peer_name="west")
    await east.apply(*service(sent))
    ((node, web, (check,)),) = [
        (r.node, r.service, r.checks or ()) for r in leader.instances("web")
    ]
    assert (node.id, node.address, web.port, check.status) == (NODE_ID, "10.1.0.1", 80, "passing")
    assert {node.peer_name, web.peer_name, check.peer_name} == {"east"}
    assert (leader.store.tables.nodes, list(leader.store.tables.imported)) == ({}, ["east"])


@pytest.mark.parametrize("release", [CONSUL_2_0_4, CONSUL_1_16])
async def test_several_ports_are_imported_as_far_as_the_servers_store_them(
    leader: Leader, release: Release
) -> None:
    ports = [c.ServicePort("admin", 90), c.ServicePort("http", 81, default=True)]
    leader.run_beside(release)
    east = await leader.importer()
    await east.apply(*service(instance("web", port=0, ports=ports)))
    stored = leader.instances("web")[0].service
    assert (stored.port, stored.ports or None) == (81, ports if release is CONSUL_2_0_4 else None)
    with pytest.raises(DomainError, match="out of range"):
        await east.apply(*service(instance("web", ports=[c.ServicePort("admin", 70000)])))


async def test_fields_outside_the_allowed_list_are_dropped(leader: Leader) -> None:
    east = await leader.importer()
    upstreams = [c.Upstream(destination_name="hostile")]
    proxy = c.ConnectProxyConfig("web", config={"hostile": 1}, upstreams=upstreams)
    tagged = {tag: c.ServiceAddress("hostile") for tag in ("virtual", "consul-virtual:db")}
    check = c.HealthCheck("n2", "serfHealth", "hostile", "passing", output="hostile")
    native = instance("db", proxy=proxy, connect=c.ServiceConnect(native=True))
    await east.apply(*service(sidecar("web", proxy=proxy, tagged_addresses=tagged)))
    await east.apply(*service(replace(native, checks=[check])))
    assert b"hostile" not in b"".join(leader.log)
    assert list(leader.catalog().connect_names) == ["web"]


@pytest.mark.parametrize(
    ("sent", "stored"),
    [((), []), (("passing", "warning"), ["warning"]), (("maintenance", "warning"), ["critical"])],
)
async def test_health_is_one_check(
    leader: Leader, sent: tuple[str, ...], stored: list[str]
) -> None:
    east = await leader.importer()
    await east.apply(*service(instance("web")))
    await east.apply(*service(instance("web", statuses=sent)))
    assert [check.status for check in leader.instances("web")[0].checks or ()] == stored


async def test_a_new_stream_writes_nothing_if_nothing_has_changed(leader: Leader) -> None:
    node = c.Node(NODE_ID, "N1", "10.1.0.1", meta={"a": "b"}, locality=c.Locality("r"))
    web = instance("web", node, tags=["v1"], meta={"a": ""})
    resources = [service(sidecar("web")), listing("web"), service(web), bundle(), servers("h:1")]
    lengths = []
    for _ in range(2):
        east = await leader.importer(dials=True)
        for resource in resources:
            await east.apply(*resource)
        lengths.append(len(leader.log))
    assert lengths[0] == lengths[1]
    assert east.imported == ["web"]


async def test_only_the_difference_is_written(leader: Leader) -> None:
    east = await leader.importer()
    rows = [instance("web", f"n{n}") for n in range(200)]
    await east.apply(*service(*rows))
    assert max(map(len, leader.log)) < 2 * BATCH_BYTES
    leader.log.clear()
    await east.apply(*service(*rows[1:], instance("web", "n0", ("critical",))))
    assert [len(entry) < 1000 for entry in leader.log] == [True]


async def test_an_instance_is_replaced_in_one_command(leader: Leader) -> None:
    east = await leader.importer()
    await east.apply(*service(sidecar("web", node="old")))
    leader.log.clear()
    await east.apply(*service(sidecar("web", node="new")))
    assert (len(leader.log), list(leader.catalog().nodes)) == (1, ["new"])


async def test_a_node_stays_until_its_last_service_is_gone(leader: Leader) -> None:
    east = await leader.importer()
    for name in ("web", "db"):
        await east.apply(*service(instance(name)))
    await east.apply(*service(name="web"))
    assert (list(leader.catalog().nodes), list(leader.catalog().service_names)) == (["n1"], ["db"])
    await east.apply(*listing("web"))
    assert not leader.catalog().nodes


async def test_a_taken_node_id_deletes_no_other_service(leader: Leader) -> None:
    east = await leader.importer()
    await east.apply(*service(instance("web", c.Node(NODE_ID, "n1"))))
    await east.apply(*service(instance("db", c.Node(NODE_ID.upper(), "n2"))))
    assert [node.id for node in leader.catalog().nodes.values()] == [NODE_ID, ""]


async def test_valid_instances_are_stored_beside_a_refused_one(leader: Leader) -> None:
    east = await leader.importer()
    with pytest.raises(DomainError, match="1 instances were left out: a port is out of range"):
        await east.apply(*service(instance("web", "n1", port=70000), instance("web", "n2")))
    assert list(leader.catalog().nodes) == ["n2"]


async def test_a_virtual_ip_lasts_exactly_as_long_as_the_service(leader: Leader) -> None:
    east = await leader.importer()
    for resource in (service(sidecar("web")), service(sidecar("db")), service(instance("web"))):
        await east.apply(*resource)
    before = leader.addresses()
    await east.apply(*service(name="web"))  # the state machine releases the address here
    assert leader.addresses() == before
    await east.apply(*listing("db"))
    assert leader.addresses() == {"db": before["db"]}


async def test_a_bundle_gets_the_name_of_its_peer_and_roots_without_other_text(
    leader: Leader,
) -> None:
    east = await leader.importer()
    await east.apply(*bundle(EAST, f"text\n{root('a')}more", peer_name="west", create_index=1))
    stored = leader.store.tables.trust_bundles["east"]
    assert stored.is_same(TrustBundle(EAST, "east", root_pems=[root("a")]))
    assert stored.create_index == leader.index


@pytest.mark.parametrize("order", [("dc1", "dc2"), ("dc2", "dc1")])
async def test_two_datacenters_of_a_federation_rotate_their_root_in_any_order(
    leader: Leader, order: tuple[str, str]
) -> None:
    importers = {name: await leader.importer(name) for name in ("dc1", "dc2")}
    for roots in (["old"], ["old", "new"], ["new"]):
        for name in order:
            await importers[name].apply(*bundle(EAST, *map(root, roots)))
    assert [row.root_pems for row in leader.store.peerings.bundles().value] == [[root("new")]] * 2


async def test_the_dialer_keeps_the_addresses_that_it_can_use(leader: Leader) -> None:
    east = await leader.importer(dials=True)
    await east.apply(
        *servers("10.1.0.1:8503", "junk", "127.0.0.1:8300", "[fd00::1]:1", "a.test:443")
    )
    assert leader.store.tables.peerings["east"].addresses == [
        "10.1.0.1:8503", "[fd00::1]:1", "a.test:443",
    ]  # fmt: skip


async def test_a_cluster_on_loopback_accepts_a_peer_on_loopback() -> None:
    leader = await Leader(advertise="127.0.0.1").start()
    await (await leader.importer()).apply(*service(sidecar("web", address="127.0.0.2")))
    assert leader.instances("web-sidecar-proxy")


async def test_a_deletion_leaves_nothing_of_the_peer_and_all_of_another(leader: Leader) -> None:
    for name, domain in (("east", EAST), ("west", WEST)):
        importer = await leader.importer(name)
        rows = [instance("db", id=f"{n}") for n in range(300)]
        for resource in (bundle(domain), service(sidecar("web", domain)), service(*rows)):
            await importer.apply(*resource)
    leader.log.clear()
    await leader.delete("east")
    t = leader.store.tables
    assert {*t.trust_bundles, *(peer for peer, _ in t.virtual_ips)} == {"west"}
    assert len(leader.instances("db", "west")) == 300
    assert len(leader.log) > 6
    left = [
        name for name, rows in vars(leader.catalog()).items() if isinstance(rows, dict) and rows
    ]
    assert set(left) <= {"index"}  # Consul keeps the indexes of the tables
    assert not [key for key in leader.catalog().index if key.startswith("service.")]


@pytest.mark.parametrize("delay_s", [0.0, 0.011, 0.05, 0.15, 0.3])
async def test_no_write_follows_the_deletion_of_the_peering(leader: Leader, delay_s: float) -> None:
    east = await leader.importer(dials=True)
    leader.raft.commit_s = 0.1
    rows = [instance("web", f"n{n}") for n in range(200)]
    importing = asyncio.ensure_future(east.apply(*service(*rows)))
    await asyncio.sleep(delay_s)
    await leader.delete("east")
    await leader.peer("east")
    with pytest.raises(DomainError, match="deleted or replaced"):
        await importing
    for resource in (service(*rows), bundle(), servers("h:1")):
        with pytest.raises(DomainError, match="deleted or replaced"):
            await east.apply(*resource)
    assert not leader.catalog().nodes


async def test_a_deletion_also_removes_what_only_a_leader_of_consul_imports(leader: Leader) -> None:
    await leader.peer("east")
    request = c.RegisterRequest(node="n\0", service=sidecar("w\0").service, peer_name="east")
    leader.fsm.apply(leader.index, encode_command(MessageType.REGISTER, request))
    assert leader.catalog().nodes
    await leader.delete("east")
    assert not leader.catalog().nodes
