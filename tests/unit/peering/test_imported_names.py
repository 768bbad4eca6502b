"""The services of peers in DNS and in prepared queries, on a server in memory."""

import random
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import dnslib
import pytest
from dnslib import QTYPE, RCODE

from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.queries import types as q
from proconsul.interfaces.dns.server import DnsServer
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.rpc import methods
from tests.support.imported_rows import EAST, OURS, WEST, PeeredClient, peered_client
from tests.support.views_in_memory import ID

pytestmark = pytest.mark.virtual_time

WEB = "web.service.east.peer.consul"


class Resolver:
    """A DNS server whose recursor knows `aliases`, and asks that server for names in its domain."""

    def __init__(self, client: PeeredClient) -> None:
        self.client = client
        self.aliases: dict[str, str] = {}
        self.recursions = 0
        self.requests: list[Any] = []
        self.is_client = False
        core = client.server.core

        def try_rpc(method: Any, request: Any) -> Any:
            self.requests.append(request)
            return core.try_rpc(method, request)

        agent: Any = SimpleNamespace(
            metrics=client.server.metrics, rpc=core.rpc, try_rpc=try_rpc, core=SimpleNamespace(views=None),
            state_version=lambda: None if self.is_client else client.store.version,
        )  # fmt: skip
        settings = DnsSettings("dc1", "s1", (b"consul",), (b"alt",), (("192.0.2.53", 53),))
        self._server = DnsServer(
            agent, settings, self._recurse, lambda: "app", random.Random(1), float, float
        )

    async def _recurse(self, message: bytes, *_: object) -> bytes:
        self.recursions += 1
        reply = dnslib.DNSRecord.parse(message).reply()
        name = str(reply.q.qname)
        if target := self.aliases.get(name):
            reply.add_answer(
                *dnslib.RR.fromZone(f"{name} CNAME {target}."), *(await self(target)).rr
            )
        else:
            reply.add_answer(*dnslib.RR.fromZone(f"{name} A 192.0.2.1"))
        return bytes(reply.pack())

    async def __call__(self, name: str, kind: str = "A") -> dnslib.DNSRecord:
        answer: Any = self._server.handle(
            bytes(dnslib.DNSRecord.question(name, kind).pack()), "127.0.0.1", False
        )
        return dnslib.DNSRecord.parse(answer if isinstance(answer, bytes) else await answer)

    async def data(self, name: str, kind: str = "A") -> list[str]:
        return sorted(str(record.rdata) for record in (await self(name, kind)).rr)

    def prepare(self, **fields: Any) -> None:
        """Stores the template `q`, which matches all names that begin so."""
        template = q.QueryTemplateOptions(q.NAME_PREFIX_MATCH)
        query = q.PreparedQuery(ID, "q", template=template, service=q.ServiceQuery(**fields))
        assert not q.query_problem(query)
        self.client.server.apply(
            Type.PREPARED_QUERY, q.PreparedQueryRequest(op=q.CREATE, query=query)
        )

    async def execute(self, name: str = "q") -> q.PreparedQueryExecuteResponse:
        request = q.PreparedQueryExecuteRequest(query_id_or_name=name, token="app")
        return await self.client.server.core.rpc(methods.PREPARED_QUERY_EXECUTE, request)


@pytest.fixture
async def dns() -> AsyncIterator[Resolver]:
    async with peered_client() as client:
        yield Resolver(client)


@pytest.mark.parametrize(
    "name", ["web.service", "of-{}.web.service", "_web._tcp.service", "web.connect", "n1.node"]
)
async def test_each_catalog_has_names_of_its_own(dns: Resolver, name: str) -> None:
    for number, owner in 2 * [*enumerate((OURS, EAST, WEST))]:
        place = "" if owner == OURS else f".{owner}.peer"
        assert await dns.data(f"{name.format(owner)}{place}.consul") == [f"10.{number}.0.1"]


async def test_each_catalog_has_virtual_ips_of_its_own(dns: Resolver) -> None:
    places = ("", ".east.peer", ".west.peer", ".dc1", ".east", ".default.ns.west.peer.default.ap")
    found = [await dns.data(f"web.virtual{place}.consul") for place in places]
    assert found == 2 * [["240.0.0.1"], ["240.0.0.2"], ["240.0.0.3"]]


@pytest.mark.parametrize(
    "name",
    [
        "web.service.north.peer", "web.service.east.peer.dc1.dc", "web.ingress.east.peer",
        "q.query.east.peer", "web.virtual.east.dc", "web.virtual.north", "north", "virtual.north",
    ],
)  # fmt: skip
async def test_other_names_with_a_peer_do_not_exist(dns: Resolver, name: str) -> None:
    dns.prepare(service="web")
    assert (await dns(f"{name}.consul")).header.rcode == RCODE.NXDOMAIN


@pytest.mark.parametrize(
    "name",
    [
        "a.b.web.service.east.peer",
        "a.b.node.east.peer",
        "_web._tcp.service.east.peer",
        "web.virtual.east",
    ],
)
async def test_a_resolver_that_minimises_its_questions_reaches_the_name(
    dns: Resolver, name: str
) -> None:
    dns.client.add(EAST, "a.b", "10.1.0.2", tags=["a.b"])
    labels = f"{name}.consul".split(".")
    for at in range(len(labels) - 1):
        assert (await dns(".".join(labels[at:]))).header.rcode == RCODE.NOERROR, labels[at:]
    assert (await dns("b.node.west.peer.consul")).header.rcode == RCODE.NXDOMAIN


@pytest.mark.parametrize("name", [WEB, "_web._tcp.east.peer.consul", "q.query.consul"])
async def test_the_targets_of_srv_records_lead_to_the_peer(dns: Resolver, name: str) -> None:
    dns.client.add(EAST, "n2", "10.1.0.2", address="10.1.0.3")
    dns.prepare(service="web", peer=EAST)
    targets = sorted(str(record.rdata.target) for record in (await dns(name, "SRV")).rr)
    assert targets == ["0a010003.addr.consul.", "n1.node.east.peer.consul."]
    assert [await dns.data(target) for target in targets] == [["10.1.0.3"], ["10.1.0.1"]]


@pytest.mark.parametrize(
    "alias", ["web.service.consul", "N1.node.dc1.ALT.", "web.service.west.peer.consul", WEB]
)
async def test_an_imported_address_cannot_lead_to_a_name_of_ours(dns: Resolver, alias: str) -> None:
    dns.client.add(EAST, "n1", alias)
    dns.client.add(EAST, "n2", "10.1.0.2", address=alias)
    dns.prepare(service="web", peer=EAST)
    for name in (WEB, "n1.node.east.peer.consul", "q.query.consul"):
        for kind in ("A", "SRV"):
            response = await dns(name, kind)
            assert [*response.rr, *(row for row in response.ar if row.rtype != QTYPE.TXT)] == []


async def test_an_imported_address_cannot_lead_to_our_records_through_a_recursor(
    dns: Resolver,
) -> None:
    dns.client.add(EAST, "n1", "host.example")
    for name in (WEB, "n1.node.east.peer.consul"):
        dns.aliases.clear()
        assert await dns.data(name) == ["192.0.2.1", "host.example."]
        dns.aliases["host.example."] = "web.service.consul"
        assert await dns.data(name) == ["host.example."]


async def test_a_loop_through_a_recursor_ends(
    dns: Resolver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.interfaces.dns.recursion.IMPORTED_LOOKUPS_MAX", 4)
    dns.client.add(EAST, "n1", "host.example")
    dns.aliases["host.example."] = WEB
    dns.is_client = True  # on a server, the repeated question waits until the first one times out
    assert (await dns.data(WEB), dns.recursions) == (["host.example."], 4)


async def test_a_peer_cannot_name_an_address_in_reverse_lookups(dns: Resolver) -> None:
    dns.client.add(EAST, "a", "10.0.0.1", address="10.1.0.1")
    assert await dns.data("1.0.0.10.in-addr.arpa", "PTR") == ["n1.node.dc1.consul."]
    assert "consul" not in str(await dns.data("1.0.1.10.in-addr.arpa", "PTR"))


async def test_the_name_of_a_peer_never_fails_over_to_a_datacenter(dns: Resolver) -> None:
    await dns("db.service.east.peer.consul")
    assert [bool(request.with_failover) for request in dns.requests] == [False]


async def test_a_query_fails_over_to_the_first_peer_with_instances(dns: Resolver) -> None:
    dns.client.add(WEST, "n2", "10.2.0.2", "db")
    targets = [q.QueryFailoverTarget(peer=peer) for peer in ("north", EAST, WEST)]
    dns.prepare(service="db", failover=q.QueryDatacenterOptions(targets=targets))
    response = await dns.execute()
    assert (response.peer_name, response.datacenter, response.failovers) == (WEST, "", 3)
    assert await dns.data("q.query.consul") == ["10.2.0.2"]


async def test_a_template_chooses_the_peer_but_not_the_permissions(dns: Resolver) -> None:
    dns.prepare(service="web", peer="${name.suffix}")
    assert [await dns.data(f"q{peer}.query.consul") for peer in ("", WEST)] == [
        ["10.0.0.1"],
        ["10.2.0.1"],
    ]
    dns.client.set_rules('service "web" { policy = "read" } node "n1" { policy = "read" }')
    assert [len((await dns.execute(f"q{peer}")).nodes or ()) for peer in ("", WEST)] == [1, 0]


def test_a_target_cannot_name_both_a_datacenter_and_a_peer() -> None:
    both = q.QueryDatacenterOptions(targets=[q.QueryFailoverTarget("dc2", EAST)])
    query = q.PreparedQuery(name="q", service=q.ServiceQuery("web", both))
    assert "either a Datacenter or a Peer" in str(q.query_problem(query))
