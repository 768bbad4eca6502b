"""What a peer learns from the exporter, and when."""

import asyncio
import random
from collections.abc import AsyncIterator
from copy import replace
from unittest.mock import patch

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.peering import resources as r
from proconsul.peering import exporter
from proconsul.peering.exporter import Exporter
from proconsul.proto.peer_resources_pb2 import Names
from tests.support.peer_support import (
    OURS,
    Leader,
    Resource,
    instance,
    root,
    rows_in,
    service,
    sidecar,
)

pytestmark = pytest.mark.virtual_time
URLS = (r.SERVICE_URL, r.SERVICE_LIST_URL, r.TRUST_BUNDLE_URL, r.SERVER_ADDRESSES_URL)
LIST = "exported-service-list"
SUFFIX = "-sidecar-proxy"
NATIVE = c.ServiceConnect(native=True)


class Peer:
    """The other end of a stream, which the leader knows as `east`."""

    def __init__(self, leader: Leader, stream: Exporter) -> None:
        self.leader = leader
        self.exporter = stream
        self.received: list[Resource] = []
        self.reading = asyncio.Event()
        self.reading.set()

    async def receive(self, url: str, resource_id: str, payload: bytes) -> None:
        self.received.append((url, resource_id, payload))
        await self.reading.wait()

    async def news(self) -> dict[str, bytes]:
        """Returns the resources since the last call, once the exporter is idle."""
        await asyncio.sleep(1)
        received, self.received = self.received, []
        return {resource_id: payload for _, resource_id, payload in received}


@pytest.fixture
async def peer() -> AsyncIterator[Peer]:
    leader = await Leader().start()
    wan = {"wan": c.ServiceAddress("203.0.113.1", 443)}
    await leader.register(instance("gw", "edge", kind=c.MESH_GATEWAY, tagged_addresses=wan))
    await leader.register(instance("web", connect=NATIVE))
    await leader.register(instance("db"))
    await leader.register(instance("consul", "s1", meta={"grpc_tls_port": "8503"}))
    found = Peer(leader, Exporter(leader, await leader.peer("east")))
    for url in URLS:
        found.exporter.subscribe(url)
    task = asyncio.ensure_future(found.exporter.run(found.receive))
    yield found
    assert task.cancel(), task.exception()


def _names(payload: bytes) -> list[str]:
    return list(Names.FromString(payload).names)


async def test_without_exports_a_peer_learns_only_roots_and_addresses(peer: Peer) -> None:
    await peer.leader.export(west=["*"])
    news = await peer.news()
    assert sorted(news) == [LIST, "roots", "server-addrs"]
    assert (_names(news[LIST]), _names(news["server-addrs"])) == ([], ["198.51.100.1:8503"])


@pytest.mark.parametrize("exported", [["*"], ["web", "db", "CONSUL", "gw", "web-sidecar-proxy"]])
async def test_servers_proxies_and_imported_services_are_never_sent(
    peer: Peer, exported: list[str]
) -> None:
    await peer.leader.register(sidecar("web", node="hidden"))
    west = await peer.leader.importer("west")
    await west.apply(*service(instance("db", "hidden")))
    await west.apply(*service(instance("hidden")))
    await peer.leader.export(east=exported)
    await asyncio.sleep(1)
    rows = [row for url, _, data in peer.received if url == r.SERVICE_URL for row in rows_in(data)]
    assert sorted((row.service.service, row.node.node) for row in rows) == [
        ("db", "n1"), ("web", "n1"), ("web-sidecar-proxy", "edge"),
    ]  # fmt: skip
    assert "hidden" not in repr(peer.received)


async def test_an_instance_reveals_neither_its_checks_nor_its_mesh_settings(peer: Peer) -> None:
    tagged = {"virtual": c.ServiceAddress("secret")}
    row = instance("web", connect=NATIVE, tagged_addresses=tagged, socket_path="/secret")
    check = c.HealthCheck("n1", "_node_maintenance", "secret", "critical", "secret", "secret")
    await peer.leader.register(replace(row, checks=[check]))
    await peer.leader.export(east=["web"])
    payload = (await peer.news())["web"]
    (sent,) = rows_in(payload)
    assert b"secret" not in payload
    assert (sent.service.connect.native, sent.service.tagged_addresses) == (False, None)
    assert [(k.check_id, k.status) for k in sent.checks or ()] == [
        ("web:overall-check", "critical")
    ]


@pytest.mark.parametrize(("protocol", "targets"), [("tcp", ["v2"]), ("http", [])])
async def test_the_gateways_appear_as_sidecars(
    peer: Peer, protocol: str, targets: list[str]
) -> None:
    await peer.leader.write_entry("proxy-defaults", "global", Config={"protocol": protocol})
    await peer.leader.write_entry("service-resolver", "api", Redirect={"Service": "v2"})
    await peer.leader.export(east=["*"])
    news = await peer.news()
    (row,) = rows_in(news["api-sidecar-proxy"])
    services = f"spiffe://{OURS}/ns/default/dc/dc1/svc/"
    assert row.best_address(wan=True) == ("203.0.113.1", 443)
    assert row.service.connect.peer_meta == c.PeerMeta(
        [f"api.default.default.east.external.{OURS}"],
        [
            f"{services}api",
            f"spiffe://{OURS}/gateway/mesh/dc/dc1",
            *(services + t for t in targets),
        ],
        protocol,
    )
    assert (_names(news[LIST]), news["db-sidecar-proxy"]) == (["api", "db", "web"], b"")


async def test_each_change_sends_only_the_resources_that_differ(peer: Peer) -> None:
    leader = peer.leader
    db = instance("db")
    await leader.export(east=["*"])
    await peer.news()
    output = [replace(check, output="new") for check in db.checks or ()]
    for change, expected in (
        (leader.register(replace(db, checks=output)), []),
        (leader.write_entry("service-defaults", "other"), []),
        (leader.register(instance("db", statuses=("critical",))), ["db"]),
        (leader.register(sidecar("db")), ["db-sidecar-proxy"]),
        (leader.deregister("edge"), ["db-sidecar-proxy", "web-sidecar-proxy"]),
        (leader.register(instance("new")), [LIST, "new", "new-sidecar-proxy"]),
        (leader.deregister("n1", "new"), [LIST]),
        (leader.set_roots("new", "old"), ["roots"]),
        (leader.export(east=["web"]), [LIST]),
    ):
        await change
        assert sorted(await peer.news()) == expected
    assert peer.exporter.exported == ["web"]


@pytest.mark.parametrize("seed", range(4))
async def test_the_changes_add_up_to_what_a_new_stream_sends(peer: Peer, seed: int) -> None:
    leader = peer.leader
    rng = random.Random(seed)
    known: dict[str, bytes] = {}
    for _ in range(40):
        for _ in range(rng.randint(1, 3)):
            await _change_anything(leader, rng)
        known |= await peer.news()
        listed = {*_names(known[LIST]), LIST, "roots", "server-addrs"}
        known = {id_: data for id_, data in known.items() if id_.removesuffix(SUFFIX) in listed}
        fresh = Peer(leader, Exporter(leader, leader.store.tables.peerings["east"]))
        for url in URLS:
            fresh.exporter.subscribe(url)
        task = asyncio.ensure_future(fresh.exporter.run(fresh.receive))
        assert await fresh.news() == known
        task.cancel()


async def _change_anything(leader: Leader, rng: random.Random) -> None:
    name = rng.choice(("web", "Web", "db", "api"))
    node = rng.choice(("n1", "n2", "edge"))
    host = c.Node(node=node, address=rng.choice(("10.0.0.1", "10.0.0.2")))
    of_node = c.HealthCheck(node, "node", status=rng.choice(("passing", "critical")))
    changes = (
        lambda: leader.register(replace(instance(name, host, id="1"), checks=[of_node])),
        lambda: leader.register(instance(name, host, id="2", connect=NATIVE)),
        lambda: leader.register(sidecar(name, node=host, id="3")),
        lambda: leader.register(instance("gw", host, kind=c.MESH_GATEWAY)),
        lambda: leader.deregister(node, rng.choice(("", "1", "2", "3"))),
        lambda: leader.export(east=rng.sample(["*", "web", "db"], 2)),
        lambda: leader.write_entry("terminating-gateway", "out", Services=[{"Name": "*"}]),
        lambda: leader.write_entry("service-resolver", name),
    )
    await rng.choices(changes, (4, 3, 3, 1, 8, 2, 0.3, 0.3))[0]()


async def test_a_change_encodes_only_its_own_service(peer: Peer) -> None:
    for n in range(20):
        await peer.leader.register(instance(f"s{n}", connect=NATIVE))
    await peer.leader.export(east=["*"])
    await peer.news()
    with patch.object(exporter, "_encode", wraps=exporter._encode) as encode:
        await peer.leader.register(instance("s1", connect=NATIVE, port=81))
        await peer.news()
    assert encode.call_count == 1


async def test_a_peer_that_does_not_read_gets_only_the_latest_state_afterwards(peer: Peer) -> None:
    await peer.leader.export(east=["web", "db"])
    await peer.news()
    peer.reading.clear()
    for port in range(1, 100):
        await peer.leader.register(instance("web", connect=NATIVE, port=port))
        await peer.leader.register(instance("db", port=port + 100))
        await asyncio.sleep(0.1)
    await peer.leader.export(east=["web"])
    peer.received.clear()
    peer.reading.set()
    await asyncio.sleep(1)
    assert [resource_id for _, resource_id, _ in peer.received] == [LIST, "web"]
    assert rows_in(peer.received[1][2])[0].service.port == 99


async def test_nothing_is_sent_to_the_stream_of_a_former_peering(peer: Peer) -> None:
    await peer.news()
    await peer.leader.delete("east")
    await peer.leader.peer("east")
    await peer.leader.export(east=["*"])
    assert not await peer.news()


async def test_a_service_that_is_too_large_is_cut_to_its_healthy_instances(
    peer: Peer, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(r, "RESOURCE_BYTES_MAX", 2000)
    for n in range(60):
        await peer.leader.register(instance("db", f"m{n}", ("passing" if n % 2 else "critical",)))
    await peer.leader.export(east=["db"])
    payload = (await peer.news())["db"]
    assert 1800 < len(payload) <= 2000
    assert all(row.is_passing for row in rows_in(payload))
    assert "items of the service 'db'" in caplog.text


async def test_our_importer_accepts_all_that_our_exporter_sends(peer: Peer) -> None:
    other = await Leader().start("22222222-0000-0000-0000-000000000000")
    importer = await other.importer("west", dials=True)
    await peer.leader.set_roots("a")
    await peer.leader.export(east=["*"])
    await asyncio.sleep(1)
    for resource in peer.received:
        await importer.apply(*resource)
    assert sorted(other.catalog("west").service_names) == ["db", "web", "web-sidecar-proxy"]
    assert other.store.tables.trust_bundles["west"].root_pems == [root("a")]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("count", "fields"),
    [
        (1, {"tags": ["t" * 600, "t" * 50_000, "rule=a\n\t&& b", "a\N{NO-BREAK SPACE}b"]}),
        (1, {"id": "i" * 600}),
        (1, {"meta": {f"{key:0128}": "v" * 512 for key in range(64)}}),
        (1100, {"meta": {f"k{key}": "v" * 500 for key in range(10)}}),
    ],
)
async def test_large_instances_and_services_arrive_whole(
    peer: Peer, count: int, fields: dict[str, object]
) -> None:
    for number in range(count):
        await peer.leader.register(instance("large", f"m{number}", **fields))
    await peer.leader.export(east=["large"])
    other = await Leader().start()
    await (await other.importer()).apply(r.SERVICE_URL, "large", (await peer.news())["large"])
    arrived = [
        {key: getattr(row.service, key) for key in fields} for row in other.instances("large")
    ]
    assert arrived == [fields] * count
