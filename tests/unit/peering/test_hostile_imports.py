"""What a peer cannot do with the resources that it sends (docs/design/peering.md)."""

import asyncio
import tracemalloc
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.kv.txn import TxnNodeOp, TxnOp, TxnRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import virtual_ips as v
from proconsul.domain.peering import resources as r
from proconsul.peering import importer
from proconsul.peering.import_plan import measure
from proconsul.rpc import methods
from proconsul.state.gateways import effective_links
from proconsul.util.steps import run_to_completion
from tests.support import certs
from tests.support.endpoint_support import ServerInMemory
from tests.support.peer_support import (
    EAST,
    OURS,
    WEST,
    Leader,
    Resource,
    bundle,
    instance,
    listing,
    root,
    servers,
    service,
    sidecar,
)

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def leader() -> Leader:
    return await Leader().start()


def _named(sni: str, *identities: str) -> Resource:
    meta = c.PeerMeta([sni], list(identities))
    return service(sidecar("web", connect=c.ServiceConnect(peer_meta=meta)))


def _tagged(address: c.ServiceAddress) -> Resource:
    return service(instance("web", tagged_addresses={"lan": address}))


_SNI = f"web.default.default.us.external.{EAST}"
_ID = f"spiffe://{EAST}/ns/default/dc/dc1/svc/web"
_LOCAL_HOSTS = (
    "127.0.0.1", "::1", "::ffff:127.0.0.1", "0.0.0.0", "169.254.169.254", "fe80::1%eth0", "240.0.0.1",
    "224.0.0.1", "localhost", "A.LOCALHOST.", "127.1", "0x7f000001", "/run/socket",
)  # fmt: skip
REFUSED: dict[str, tuple[Resource, str]] = {
    "servers": (service(instance("Consul")), "reserved"),
    "sidecars of servers": (service(sidecar("consul")), "reserved"),
    "wildcard": (service(sidecar("*")), "not valid"),
    "no name": (service(instance("")), "not valid"),
    "other service": (service(instance("db"), name="web"), "another name"),
    "no node": (service(instance("web", "")), "lacks"),
    "NUL": (service(instance("web", "n\0")), "control characters"),
    "escape": (service(instance("web", tags=["\x1b[2J"])), r"\\x1b\[2J"),
    "reserved metadata": (service(instance("web", meta={"consul-a": "b"})), "metadata"),
    "port": (service(instance("web", port=65536)), "out of range"),
    "tagged port": (_tagged(c.ServiceAddress("198.51.100.2", 65536)), "out of range"),
    "tagged escape": (_tagged(c.ServiceAddress("\x1b[2J", 80)), "control characters"),
    "IPv6 zone": (service(sidecar("web", address="2001:db8::1%eth0")), "cannot connect"),
    "SNI of another service": (_named(_SNI.replace("web", "db"), _ID), "malformed"),
    "gateway": (service(instance("web", kind=c.MESH_GATEWAY)), "kind"),
    "sidecar by another name": (service(sidecar("db", service="web")), "kind"),
    "sidecar of another": (service(sidecar("web", proxy=c.ConnectProxyConfig("db"))), "another"),
    "large instance": (service(instance("web", tags=["t" * 100] * 1400)), "exceed the limit"),
    "many tags": (service(instance("web", tags=["t"] * (r.TAGS_MAX + 1))), "more than"),
    "large service": ((r.SERVICE_URL, "web", bytes(r.RESOURCE_BYTES_MAX + 1)), "exceed the limit"),
    "invalid UTF-8": ((r.SERVICE_LIST_URL, "", b"\n\x01\xff"), "malformed"),
    "our names": (service(sidecar("web", OURS)), "trust domain"),
    "another peer's names": (service(sidecar("web", WEST)), "trust domain"),
    "our SNI": (_named(f"web.default.dc1.internal.{OURS}", _ID), "trust domain"),
    "our ID too": (_named(_SNI, _ID, _ID.replace(EAST, OURS)), "trust domain"),
    "longer domain": (_named(_SNI, _ID, _ID.replace(EAST, f"{EAST}.x")), "trust domain"),
    "no ID": (_named(_SNI), "malformed"),
    **{host: (service(sidecar("web", address=host)), "cannot connect") for host in _LOCAL_HOSTS},
    "our domain": (bundle(OURS), "our own trust domain"),
    "our domain in capitals": (bundle(OURS.upper()), "not a valid name"),
    "move to a taken domain": (bundle(WEST), "belongs to another peer$"),
    "bad root": (bundle(EAST, root("a"), root("b")[:200] + root("b")[204:]), "well-formed"),
    "many roots": (bundle(EAST, *[root("a")] * (r.ROOTS_MAX + 1)), "more than"),
    "partition": (bundle(EAST, exported_partition=".*"), "partition"),
    "no addresses": (servers(), "empty"),
    "our servers": (servers("127.0.0.1:8300"), "cannot connect"),
}


@pytest.mark.parametrize("case", REFUSED)
async def test_a_dangerous_resource_is_refused_and_writes_nothing(
    leader: Leader, case: str
) -> None:
    east = await leader.importer(dials=True)
    await east.apply(*bundle(EAST))
    await (await leader.importer("west")).apply(*bundle(WEST))
    leader.log.clear()
    with pytest.raises(DomainError, match=REFUSED[case][1]):
        await east.apply(*REFUSED[case][0])
    assert not leader.log


async def test_a_peer_that_claims_a_domain_first_cannot_shut_out_its_owner(leader: Leader) -> None:
    await (await leader.importer()).apply(*bundle(WEST, root("own")))
    west = await leader.importer("west")
    for roots in ([root("old")], [root("old"), root("new")], [root("new")]):
        await west.apply(*bundle(WEST, *roots))
        assert leader.store.tables.trust_bundles["west"].root_pems == roots


async def test_a_leaf_is_no_root(leader: Leader, tmp_path: Path) -> None:
    leaf = Path(certs.TestAuthority(tmp_path).client("dc1").certificate).read_text()
    with pytest.raises(DomainError, match="not the certificate of a CA"):
        await (await leader.importer()).apply(*bundle(EAST, leaf))


async def test_sidecars_that_precede_the_bundle_stay_only_if_they_are_in_its_domain(
    leader: Leader,
) -> None:
    east = await leader.importer()
    for resource in (service(sidecar("web", EAST)), service(sidecar("db", WEST)), bundle(EAST)):
        await east.apply(*resource)
    assert list(leader.catalog().connect_names) == ["web"]


async def test_another_service_cannot_move_a_gateway_to_our_loopback(leader: Leader) -> None:
    east = await leader.importer()
    await east.apply(*service(sidecar("web")))
    await east.apply(*service(instance("db", c.Node(node="gateway", address="127.0.0.1"))))
    assert leader.instances("web-sidecar-proxy")[0].best_address(wan=True) == ("198.51.100.1", 80)


async def test_pinning_a_gateways_address_keeps_its_other_addresses(leader: Leader) -> None:
    lan = {"lan": c.ServiceAddress("10.1.0.1", 80)}
    await (await leader.importer()).apply(*service(sidecar("web", tagged_addresses=lan)))
    stored = leader.instances("web-sidecar-proxy")[0].service.tagged_addresses or {}
    assert lan.items() <= stored.items()


async def test_a_dialer_cannot_make_the_acceptor_dial(leader: Leader) -> None:
    with pytest.raises(DomainError, match="generated the token"):
        await (await leader.importer()).apply(*servers("10.1.0.1:8503"))


async def test_a_peer_neither_adds_nor_renames_a_service_of_our_wildcard_gateways(
    leader: Leader,
) -> None:
    await leader.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]}
    await leader.write_entry("ingress-gateway", "in", Listeners=[listener])
    await leader.write_entry("terminating-gateway", "out", Services=[{"Name": "*"}])
    await leader.register(instance("db"))
    await leader.register(instance("web", connect=c.ServiceConnect(native=True)))
    east = await leader.importer()
    t = leader.store.tables
    for name in ("WEB", "DB", "new"):
        await east.apply(*service(sidecar(name)))
    links = effective_links(t, [key for key in t.gateway_services if key[1] != "*"])
    assert [(row.gateway.name, row.service.name) for row in links] == [("in", "web"), ("out", "db")]


async def test_a_peer_does_not_get_the_virtual_ip_of_our_vanished_service(leader: Leader) -> None:
    for name in ("web", "db"):
        await leader.register(instance(name, name, connect=c.ServiceConnect(native=True)))
    ours = set(leader.addresses("").values())
    await leader.deregister("db")
    east = await leader.importer()
    for name in ("web", "db"):
        await east.apply(*service(sidecar(name)))
    assert ours.isdisjoint(leader.addresses().values())


@pytest.mark.parametrize(("row_peer", "writer"), [("east", ""), ("", "east"), ("west", "east")])
async def test_each_catalog_has_one_kind_of_writer(
    leader: Leader, row_peer: str, writer: str
) -> None:
    node = c.Node(node="n1", peer_name=row_peer)
    for type_, request in (
        (MessageType.REGISTER, c.RegisterRequest(node="n1", peer_name=row_peer)),
        (MessageType.DEREGISTER, c.DeregisterRequest(node="n1", peer_name=row_peer)),
        (MessageType.TXN, TxnRequest(ops=[TxnOp(node=TxnNodeOp("delete", node))])),
    ):
        with pytest.raises(DomainError, match="PeerName"):
            await leader.apply(type_, request, peer=writer)


def test_a_transaction_cannot_read_imported_rows_with_the_permissions_for_ours() -> None:
    op = TxnOp(node=TxnNodeOp("get", c.Node(node="n1", peer_name="east")))
    response = ServerInMemory().handle(methods.TXN_READ, methods.TXN_READ.request(ops=[op]))
    assert "PeerName" in response.errors[0].what


# -- limits


@pytest.mark.parametrize(
    ("limit", "value", "message"),
    [
        ("SERVICES_MAX", 3, "limit of 3 services"),
        ("INSTANCES_MAX", 7, "limits of 7 instances"),
        ("max_import_bytes", 20_000, "raise peering.max_import_bytes"),
    ],
)
async def test_a_limit_holds_across_streams(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, limit: str, value: int, message: str
) -> None:
    if limit.isupper():
        monkeypatch.setattr(r, limit, value)
    else:
        leader = await Leader(max_import_bytes=value).start()

    async def import_more() -> None:
        for name in "abcdefgh":
            rows = instance(name, "n1"), instance(name, "n2")
            await (await leader.importer()).apply(*service(*rows))

    with pytest.raises(DomainError, match=message):
        await import_more()
    east = await leader.importer()
    await east.apply(*service(instance("a", "n2"), instance("a", "n3")))
    assert [row.node.node for row in leader.instances("a")] == ["n2", "n3"]


async def test_ending_the_stream_before_the_deletions_does_not_exceed_a_limit(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(r, "INSTANCES_MAX", 100)
    for round_ in range(8):
        east = await leader.importer()
        rows = [instance("web", f"{round_}-{n}") for n in range(100)]
        with suppress(TimeoutError):
            await asyncio.wait_for(east.apply(*service(*rows)), 0.2)
        assert len(leader.instances("web")) <= 100


async def test_new_streams_do_not_raise_the_rate_of_writes(leader: Leader) -> None:
    loop = asyncio.get_running_loop()
    _ = await leader.importer()
    for tags in ([], ["t" * 500] * 50):
        began = loop.time()
        leader.log.clear()
        for port in range(50):
            await (await leader.importer()).apply(*service(instance("web", port=port, tags=tags)))
        seconds = 1.02 * (loop.time() - began)
        assert len(leader.log) <= r.WRITES_PER_S * seconds
        assert sum(map(len, leader.log)) <= r.WRITTEN_BYTES_PER_S * seconds


async def test_renaming_services_for_ever_does_not_grow_the_state(leader: Leader) -> None:
    east = await leader.importer()
    sizes = []
    for n in range(100, 130):
        await east.apply(*service(sidecar(f"s{n}", node=f"g{n}")))
        await east.apply(*service(instance(f"t{n}", id="same", tags=[f"{n}"])))
        await east.apply(*listing(f"s{n}", f"t{n}"))
        tables = (*vars(leader.catalog()).values(), *vars(leader.store.tables).values())
        sizes.append([len(table) for table in tables if isinstance(table, dict)])
    assert sizes[5] == sizes[-1]


@pytest.mark.parametrize(("lost", "least_s"), [(0, 0.0), (100_000, 1.0), (2**27 + 1, None)])
async def test_wasting_virtual_ips_gets_slower_and_leaves_half_of_them(
    leader: Leader, lost: int, least_s: float | None
) -> None:
    leader.store.tables.free_virtual_ips[True] = v.FreeVirtualIP(v.raw_offset(lost), True)
    east = await leader.importer()
    loop = asyncio.get_running_loop()
    began = loop.time()
    with suppress(DomainError):
        await east.apply(*service(sidecar("web")))
    assert (round(loop.time() - began) if leader.addresses() else None) == least_s


async def test_the_hidden_links_to_an_ingress_wildcard_are_limited(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importer, "HIDDEN_LINKS_MAX", 5)
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]}
    await leader.write_entry("ingress-gateway", "in", Listeners=[listener])
    east = await leader.importer()
    for n in range(10):
        with suppress(DomainError):
            await east.apply(*service(sidecar(f"s{n}")))
        await east.apply(*listing())
    assert len(leader.store.tables.gateway_services) == 5


_SHAPES: dict[str, Any] = {
    "plain": lambda _: {},
    "tags": lambda n: {"tags": [f"{n}-{at}" for at in range(32)]},
    "emoji": lambda n: {"meta": {f"k{at}": f"😀{n:0400}" for at in range(8)}},
    "addresses": lambda n: {
        "tagged_addresses": {f"{at}": c.ServiceAddress(f"{n}.{at}") for at in range(20)}
    },
}


@pytest.mark.ci
@pytest.mark.parametrize("shape", _SHAPES)
async def test_the_estimate_of_memory_is_not_below_the_truth(leader: Leader, shape: str) -> None:
    east = await leader.importer()
    await east.apply(*service(*(instance("web", f"n{n}", **_SHAPES[shape](n)) for n in range(60))))
    follower = Leader()
    tracemalloc.start()
    try:
        for index, entry in enumerate(leader.log, 1):
            follower.fsm.apply(index, entry)
        follower.store.release_watchers()
        used_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert used_bytes < run_to_completion(measure(follower.catalog())).memory_bytes < 4 * used_bytes
