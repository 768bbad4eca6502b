"""The DNS server before a fake agent: what settings do, what fails, what is kept."""

import asyncio
import tracemalloc
from copy import replace
from typing import Any

import dnslib
import pytest

from proconsul.domain.catalog.types import CheckServiceNode, IndexedNodes, ServiceAddress, Weights
from proconsul.domain.errors import NoLeaderError, NoPathToDatacenterError
from proconsul.domain.queries.types import InAnyOrder
from proconsul.interfaces.dns import answer_cache, parents, preparation, resolver
from proconsul.interfaces.dns.instances import InstanceRecords, Shape, instances_of, rfc1464
from proconsul.interfaces.dns.reverse import reverse_address
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.util.steps import Steps
from proconsul.wire import dns
from tests.unit.interfaces.dns.dns_fakes import DnsHarness, FakeAgent, fleet, instance

NOERROR = 0
SERVFAIL = 2
NXDOMAIN = 3
REFUSED = 5


def addresses(answer: dnslib.DNSRecord) -> list[str]:
    return sorted(str(rr.rdata) for rr in answer.rr)


def test_sick_instances_are_left_out_and_warned_of_ones_too_where_so_configured() -> None:
    rows = [
        instance("a", "10.0.0.1"),
        instance("b", "10.0.0.2", status="warning"),
        instance("c", "10.0.0.3", status="critical"),
    ]
    assert addresses(DnsHarness(FakeAgent(web=rows))("web.service.consul")) == [
        "10.0.0.1",
        "10.0.0.2",
    ]
    strict = DnsHarness(FakeAgent(web=rows), only_passing=True)
    assert addresses(strict("web.service.consul")) == ["10.0.0.1"]
    assert strict("web.service.consul", "AAAA").header.rcode == NOERROR
    assert strict("web.service.consul", "AAAA").auth[0].rtype == dns.SOA
    sick = DnsHarness(FakeAgent(web=rows[2:]))("web.service.consul")
    assert (sick.header.rcode, sick.auth[0].rtype) == (NXDOMAIN, dns.SOA)


@pytest.mark.parametrize("edns", [0, 4096])
@pytest.mark.parametrize(("truncates", "flag"), [(True, 1), (False, 0)])
def test_limits_on_answers(edns: int, truncates: bool, flag: int) -> None:
    lookup = DnsHarness(FakeAgent(web=fleet(20)), udp_answer_limit=4, enable_truncate=truncates)
    answer = lookup("web.service.consul", edns=edns)
    assert len(answer.rr) == (20 if edns else 4)
    assert answer.header.tc == (0 if edns else flag)
    assert len(lookup("web.service.consul", tcp=True).rr) == 20
    assert len(lookup("web.service.consul", "SRV", edns=edns).rr) == (20 if edns else 4)
    limited = DnsHarness(FakeAgent(web=fleet(20)), a_record_limit=2, enable_truncate=True)
    answer = limited("web.service.consul", edns=edns)
    assert (len(answer.rr), answer.header.tc) == (2, 0)
    assert len(limited("web.service.consul", "SRV", tcp=True).rr) == 20


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["A", "SRV", "ANY"])
@pytest.mark.parametrize("edns", [512, 600, 1232, 4096])
def test_answers_fit_what_the_client_takes(kind: str, edns: int) -> None:
    lookup = DnsHarness(FakeAgent(web=fleet(400)), enable_truncate=True)
    query = dnslib.DNSRecord.question("web.service.consul", kind)
    query.add_ar(dnslib.EDNS0(udp_len=edns))
    for _ in range(3):
        data = lookup.raw(bytes(query.pack()))
        answer = dnslib.DNSRecord.parse(data)
        assert len(data) <= edns + 4  # as in Consul, the OPT record comes on top
        assert answer.header.tc == 1
        assert answer.rr
        if edns > 512:
            assert len(data) > edns - 100


@pytest.mark.ci
@pytest.mark.parametrize("meta", [None, {"rack": "7"}])
@pytest.mark.parametrize("count", [2, 4, 12, 60])
def test_kept_srv_answers_are_cut_as_new_ones_are(count: int, meta: dict[str, str] | None) -> None:
    rows = [instance(f"n{n:03}", f"10.0.1.{n}", port=n, meta=meta) for n in range(count)]
    for edns in (0, *range(400, 2400, 97), 4096):
        agent = FakeAgent(web=rows)
        lookup = DnsHarness(agent, enable_truncate=True)
        query = dnslib.DNSRecord.question("web.service.consul", "SRV")
        if edns:
            query.add_ar(dnslib.EDNS0(udp_len=edns))
        answers = [lookup.raw(bytes(query.pack())) for _ in range(4)]
        assert len(agent.calls) == 1
        new, *again = (dnslib.DNSRecord.parse(answer) for answer in answers)
        assert len({len(answer) for answer in answers}) == 1, edns
        for answer in again:
            assert answer.header.bitmap == new.header.bitmap
            assert (len(answer.rr), len(answer.ar)) == (len(new.rr), len(new.ar)), edns
            targets = {str(rr.rdata.target) for rr in answer.rr}
            assert len(targets) == len(answer.rr)
            assert {str(rr.rname) for rr in answer.ar} - {"."} == targets


def test_srv_answers_with_shared_targets_and_aliases_are_made_anew() -> None:
    for rows in (
        [instance("a", "10.0.0.1"), instance("a", "10.0.0.1", port=81)],
        [instance("a", "10.0.0.1"), instance("b", "10.0.0.2", own="x.example")],
        [instance("a", "10.0.0.1"), instance("b", "10.0.0.2", own="10.9.9.9", meta={"a": "b"})],
    ):  # fmt: skip
        agent = FakeAgent(web=rows)
        lookup = DnsHarness(agent)
        assert len(lookup("web.service.consul", "SRV").rr) == 2
        lookup("web.service.consul", "SRV")
        assert len(agent.calls) == 2


def test_tcp_answers_stay_below_64_kib() -> None:
    rows = fleet(4000)
    query = bytes(dnslib.DNSRecord.question("web.service.consul", "SRV").pack())
    data = DnsHarness(FakeAgent(web=rows)).raw(query, tcp=True)
    assert 60_000 < len(data) < 65_535
    answer = dnslib.DNSRecord.parse(data)
    assert {str(rr.rdata.target) for rr in answer.rr} == {str(rr.rname) for rr in answer.ar}


def test_every_instance_is_drawn_sometimes() -> None:
    lookup = DnsHarness(FakeAgent(web=fleet(20)))
    seen = {address for _ in range(100) for address in addresses(lookup("web.service.consul"))}
    assert len(seen) == 20
    orders = {tuple(str(rr.rdata) for rr in lookup("web.service.consul", edns=4096).rr)
              for _ in range(20)}  # fmt: skip
    assert len(orders) == 20


def test_answers_are_kept_until_the_state_changes_or_a_second_has_passed() -> None:
    agent = FakeAgent(web=[instance("a", "10.0.0.1")])
    lookup = DnsHarness(agent)
    first = lookup("web.service.consul")
    assert lookup("web.service.consul").rr == first.rr
    assert len(agent.calls) == 1
    agent.services["web"] = [instance("a", "10.0.0.2")]
    agent.version = 2
    assert addresses(lookup("web.service.consul")) == ["10.0.0.2"]
    lookup.now += 1
    lookup("web.service.consul")
    assert len(agent.calls) == 3
    lookup("nope.service.consul")
    lookup("nope.service.consul")
    assert len(agent.calls) == 4
    lookup.token = "other"
    lookup("nope.service.consul")
    assert agent.calls[4][1].token == "other"
    query = dnslib.DNSRecord.question("web.service.consul")
    query.header.id = 77
    assert lookup.raw(bytes(query.pack()))[:2] == b"\0M"


def test_the_case_of_letters_is_that_of_the_question_also_in_kept_answers() -> None:
    agent = FakeAgent(web=fleet(3))
    lookup = DnsHarness(agent)
    for name in ("web.service.consul.", "WeB.service.conSUL.", "web.SERVICE.consul."):
        for kind in ("A", "SRV"):
            for _ in range(3):
                assert str(lookup(name, kind).q.qname) == name
    assert len(agent.calls) == 3


async def test_the_loop_runs_while_many_instances_are_prepared() -> None:
    agent = FakeAgent(web=fleet(5000))
    query = bytes(dnslib.DNSRecord.question("web.service.consul", "SRV").pack())
    lookup = DnsHarness(agent)
    answers = [lookup.server.handle(query, "192.0.2.1", False) for _ in range(3)]
    done = asyncio.gather(*(answer for answer in answers if asyncio.iscoroutine(answer)))
    iterations = 0
    while not done.done():
        await asyncio.sleep(0)
        iterations += 1
    assert iterations > 3
    assert all(len(dnslib.DNSRecord.parse(answer).rr) == 3 for answer in done.result())


def test_instances_are_prepared_once_per_change_of_theirs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    made = []

    def counted(shape: Shape, rows: list[CheckServiceNode]) -> Steps[list[InstanceRecords]]:
        made.append(len(rows))
        return instances_of(shape, rows)

    monkeypatch.setattr(preparation, "instances_of", counted)
    rows = fleet(30)
    agent = FakeAgent(web=rows)
    lookup = DnsHarness(agent)
    for version, changed in enumerate((rows, [replace(row) for row in rows], rows[1:]), start=2):
        agent.services["web"] = changed
        agent.version = version
        assert len(lookup("web.service.consul").rr) == 3
    assert made == [30, 29]


@pytest.mark.parametrize(("stale", "calls"), [(True, 1), (False, 5)])
async def test_equal_questions_that_others_answer_are_one_call(stale: bool, calls: int) -> None:
    agent = FakeAgent(web=fleet(2))
    agent.later = True
    agent.version = None
    lookup = DnsHarness(agent, allow_stale=stale)
    query = bytes(dnslib.DNSRecord.question("web.service.consul").pack())

    async def answered(method: Method, request: Any) -> Any:
        await asyncio.sleep(0.001)
        return await FakeAgent.rpc(agent, method, request)

    agent.rpc = answered  # type: ignore[method-assign]
    answers = await asyncio.gather(
        *(lookup.server.handle(query, "192.0.2.1", False) for _ in range(5))  # type: ignore[misc]
    )
    assert all(len(dnslib.DNSRecord.parse(answer).rr) == 2 for answer in answers)
    assert len(agent.calls) == calls


@pytest.mark.parametrize("clients", [20, 1])
async def test_an_answer_that_takes_time_is_made_once_for_equal_questions(clients: int) -> None:
    agent = FakeAgent(web=fleet(3000))
    lookup = DnsHarness(agent)
    query = bytes(dnslib.DNSRecord.question("web.service.consul", "SRV").pack())
    questions = [lookup.server.handle(query, f"192.0.2.{n % clients}", False) for n in range(20)]
    tried = len(agent.calls)
    await asyncio.gather(*(question for question in questions if asyncio.iscoroutine(question)))
    assert len(agent.calls) == tried + 1


def test_few_names_are_looked_up_for_one_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "ALIASES_MAX", 3)
    rows = [instance(f"n{n}", "10.0.0.1", own=f"m{n}.node.consul", port=n) for n in range(20)]
    agent = FakeAgent(web=rows)
    assert len(DnsHarness(agent)("web.service.consul", "SRV", tcp=True).rr) == 20
    assert [method for method, _ in agent.calls].count(methods.CATALOG_NODE_SERVICES) == 3


@pytest.mark.ci
def test_the_largest_answers_fit_into_a_datagram() -> None:
    lookup = DnsHarness(FakeAgent(web=fleet(4500)))
    for kind in ("A", "SRV"):
        assert lookup("web.service.consul", kind, edns=65_535).header.rcode == NOERROR


def test_the_answer_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answer_cache, "BYTES_MAX", 2000)
    agent = FakeAgent(web=fleet(3), many=fleet(100))
    lookup = DnsHarness(agent)
    for name in ("many", "many", "many", "web", "web", "web"):
        lookup(f"{name}.service.consul")
    assert [request.service_name for _, request in agent.calls] == ["many"] * 3 + ["web"] * 2
    for number in range(60):
        lookup(f"{number}.nope.consul")
    before = len(agent.calls)
    lookup("web.service.consul")
    assert len(agent.calls) == before
    monkeypatch.setattr(answer_cache, "ENTRIES_MAX", 1)
    lookup = DnsHarness(agent)
    for name in ("nope", "nope", "none", "none"):
        lookup(f"{name}.service.consul")
    assert len(agent.calls) == before + 3


def test_queries_whose_order_is_chance_are_kept() -> None:
    agent = FakeAgent(web=InAnyOrder(fleet(3)), near=fleet(1))
    lookup = DnsHarness(agent)
    for kind in ("A", "SRV"):
        found = {
            tuple(str(rr.rdata) for rr in lookup("web.query.consul", kind).rr) for _ in range(60)
        }
        assert len(found) == 6
    assert len(agent.calls) == 3
    for _ in range(3):
        lookup("near.query.consul")
    assert len(agent.calls) == 6


def test_some_answers_are_never_cached() -> None:
    agent = FakeAgent(web=fleet(3))
    lookup = DnsHarness(agent, allow_stale=False)
    lookup("web.service.consul")
    lookup("web.service.consul")
    assert len(agent.calls) == 2
    lookup = DnsHarness(agent)
    for _ in range(2):
        lookup("web.query.consul")
        agent.error = NoLeaderError()
        assert lookup("web.service.consul").header.rcode == SERVFAIL
        agent.error = None
    assert len(agent.calls) == 6
    agent.version = None
    agent.later = True
    lookup = DnsHarness(agent)
    assert len(lookup("web.service.consul").rr) == 3
    agent.services["web"] = []
    assert lookup("web.service.consul").header.rcode == NXDOMAIN


def test_failures() -> None:
    agent = FakeAgent()
    lookup = DnsHarness(agent)
    for error, rcode in ((NoLeaderError(), SERVFAIL), (NoPathToDatacenterError(), NXDOMAIN),
                         (TimeoutError(), SERVFAIL)):  # fmt: skip
        agent.error = error
        for name in ("web.service.consul", "n.node.consul", "q.query.consul"):
            assert lookup(name).header.rcode == rcode
    assert lookup("1.0.0.10.in-addr.arpa", "PTR").header.rcode == SERVFAIL
    assert lookup("consul", "NS").header.rcode == NOERROR


def test_answers_too_stale_are_asked_for_again() -> None:
    agent = FakeAgent(web=[instance("a", "10.0.0.1")])
    agent.last_contact_ns = 6_000_000_000
    lookup = DnsHarness(agent, max_stale_s=5)
    assert addresses(lookup("web.service.consul")) == ["10.0.0.1"]
    assert [request.allow_stale for _, request in agent.calls] == [True, False]
    assert all(request.token == "token" for _, request in agent.calls)
    DnsHarness(agent)("web.service.consul")
    assert agent.metrics.counter("consul.dns.stale_queries") == 1


def test_the_agents_cache_is_asked_where_so_configured() -> None:
    agent = FakeAgent(web=[instance("a", "10.0.0.1")])
    lookup = DnsHarness(agent, use_cache=True, cache_max_age_s=5e-9)
    for _ in range(2):
        for name in ("web.service.consul", "a.node.consul", "web.query.consul"):
            assert addresses(lookup(name)) == ["10.0.0.1"]
    assert len(agent.calls) == 3
    assert agent.calls[0][1].max_age_ns == 5
    agent.last_contact_ns = 10
    stale = DnsHarness(agent, use_cache=True, max_stale_s=5e-9)
    agent.cache.kept.clear()
    assert addresses(stale("web.service.consul")) == ["10.0.0.1"]
    assert [request.allow_stale for _, request in agent.calls[3:]] == [True, False]


def test_ttls() -> None:
    ttl = {"web*": 3, "webber": 4, "*": 9, "w*": 5}
    lookup = DnsHarness(
        FakeAgent(web=fleet(1), webber=fleet(1), x=fleet(1)), service_ttl_s=ttl, node_ttl_s=8
    )
    found = {name: lookup(f"{name}.service.consul").rr[0].ttl for name in ("web", "webber", "x")}
    assert found == {"web": 3, "webber": 4, "x": 9}
    assert lookup("n0.node.consul").rr[0].ttl == 8


def test_weights_and_addresses_of_srv_records() -> None:
    rows = [
        instance("a", "10.0.0.1", weights=Weights(5, 2)),
        instance("b", "10.0.0.2", weights=Weights(5, 2), status="warning", own="2001:db8::1"),
    ]
    answer = DnsHarness(FakeAgent(web=rows))("web.service.consul", "SRV")
    found = {str(rr.rdata.target): rr.rdata.weight for rr in answer.rr}
    assert found == {
        "a.node.dc1.consul.": 5,
        "20010db8000000000000000000000001.addr.dc1.consul.": 2,
    }
    assert {rr.rtype for rr in answer.ar} == {dns.A, dns.AAAA}


def test_names_that_no_message_can_hold_are_left_out() -> None:
    rows = [instance("x" * 64, "10.0.0.1"), instance("ok", "10.0.0.2")]
    answer = DnsHarness(FakeAgent(web=rows))("web.service.consul", "SRV")
    assert [str(rr.rdata.target) for rr in answer.rr] == ["ok.node.dc1.consul."]
    host = [instance("host", "not..a.name")]
    assert DnsHarness(FakeAgent(web=host))("web.service.consul").rr == []
    assert DnsHarness(FakeAgent(web=host))("host.node.consul").rr == []


@pytest.mark.parametrize("other", ["test.other", "sub.consul"])
def test_answers_stay_in_the_domain_of_their_question(other: str) -> None:
    lookup = DnsHarness(FakeAgent(web=[instance("a", "10.0.0.1")]), alt_domain=dns.name_of(other))
    for domain in ("consul", other, "consul", other):
        answer = lookup(f"web.service.{domain.upper()}", "SRV")
        assert answer.rr[0].rdata.target == answer.ar[0].rname == f"a.node.dc1.{domain}"
        assert lookup(f"none.service.{domain}").auth[0].rname == domain
        assert lookup(f"0a000001.addr.{domain}").rr[0].rname == f"0a000001.addr.{domain}"


def test_other_domains() -> None:
    lookup = DnsHarness(FakeAgent(web=fleet(1)), alt_domain=(b"test", b"other"))
    assert len(lookup("web.service.test.other").rr) == 1
    assert lookup("web.service.consul.example").header.rcode == REFUSED
    assert lookup("example.com").header.rcode == REFUSED


@pytest.mark.parametrize(
    ("name", "rcode"),
    [
        *((f"{name}consul", NOERROR) for name in (
            "", "dc1.", "dc2.", "service.", "node.", "query.", "connect.", "ingress.", "addr.",
            "service.dc1.", "node.dc2.", "_tcp.service.", "_tcp.service.dc2.", "_tcp.", "_tcp.dc1.",
        )),
        *((f"{name}consul", NXDOMAIN) for name in (
            "dc3.", "service.dc3.", "_tcp.service.dc3.", "nope.service.", "nope.node.", "a.b.",
        )),
    ],
)  # fmt: skip
def test_names_with_others_below_them_exist(name: str, rcode: int) -> None:
    answer = DnsHarness(FakeAgent(web=fleet(1)))(name)
    assert (answer.header.rcode, answer.rr, answer.auth[0].rtype) == (rcode, [], dns.SOA)


@pytest.mark.parametrize("later", [False, True], ids=["at a server", "at a client"])
def test_names_with_dotted_tags_nodes_and_queries_below_them_exist(later: bool) -> None:
    web = instance("db.Rack1.east", "10.0.0.1")
    sick = instance("n2", "10.0.0.2", status="critical")
    agent = FakeAgent(
        web=[
            replace(web, service=replace(web.service, tags=["v1.Blue.eu"])),
            replace(sick, service=replace(sick.service, tags=["v2.green"])),
        ]
    )
    agent.queries = ["near.me"]
    agent.later = later
    lookup = DnsHarness(agent)
    names = {
        "eu.web.service": NOERROR, "blue.eu.web.service.dc1": NOERROR, "lue.eu.web.service": NXDOMAIN,
        "blue.web.service": NXDOMAIN, "green.web.service": NXDOMAIN, "eu.db.service": NXDOMAIN,
        "_web._eu.service": NXDOMAIN,
        "east.node": NOERROR, "rack1.east.node": NOERROR, "rack1.node": NXDOMAIN,
        "me.query": NOERROR, "you.query": NXDOMAIN,
    }  # fmt: skip
    found = {name: lookup(f"{name}.consul") for name in names}
    assert {name: answer.header.rcode for name, answer in found.items()} == names
    assert all(answer.rr == [] and answer.auth[0].rtype == dns.SOA for answer in found.values())


def test_names_below_are_indexed_once_for_all_questions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Anybody may ask for names that do not exist."""
    made: list[object] = []
    index = parents._parents
    monkeypatch.setattr(parents, "_parents", lambda *of: made.append(of) or index(*of))  # type: ignore[func-returns-value]
    agent = FakeAgent(web=fleet(3))
    rows = IndexedNodes(nodes=[row.node for row in agent.services["web"]])
    answer = agent._answer
    monkeypatch.setattr(
        agent, "_answer", lambda m, r: rows if m == methods.CATALOG_LIST_NODES else answer(m, r)
    )
    lookup = DnsHarness(agent)
    for number in range(20):
        assert lookup(f"x{number}.node.consul").header.rcode == NXDOMAIN
        assert lookup(f"x{number}.web.service.consul").header.rcode == NXDOMAIN
    assert len(made) == 2


def test_tags_that_no_question_can_name_cost_nothing() -> None:
    """Every end of a tag of 400 kB would take 40 GB, at every agent that is asked."""
    web = fleet(1)[0]
    web = replace(web, service=replace(web.service, tags=["a." * 20_000, "v1.blue"]))
    tracemalloc.start()
    try:
        answer = DnsHarness(FakeAgent(web=[web]))("blue.web.service.consul")
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()
    assert answer.header.rcode == NOERROR


def test_prepared_queries_are_not_listed_for_each_question(monkeypatch: pytest.MonkeyPatch) -> None:
    """Anybody may ask, and a server looks through all of them for each list."""
    agent = FakeAgent()
    lists: list[str] = []
    answer = agent._answer

    def counted(method: Method, request: Any) -> Any:
        lists.extend([method] * (method == methods.PREPARED_QUERY_LIST))
        return answer(method, request)

    monkeypatch.setattr(agent, "_answer", counted)
    lookup = DnsHarness(agent)
    for names in ([], ["near.me"]):
        agent.queries = names
        for number in range(10):
            assert lookup(f"x{number}.query.consul").header.rcode == NXDOMAIN
    assert len(lists) <= 2


def test_recursors_are_asked_in_order() -> None:
    asked: list[Any] = []

    async def exchange(data: bytes, server: Any, tcp: bool, timeout: float) -> bytes:
        asked.append((server, tcp, timeout))
        query = dnslib.DNSRecord.parse(data)
        if server[1] == 1:
            raise TimeoutError
        reply = query.reply()
        if server[1] == 2:
            reply.header.rcode = SERVFAIL
        reply.add_answer(*dnslib.RR.fromZone(f"{query.q.qname} 60 A 192.0.2.{server[1]}"))
        return bytes(reply.pack())

    servers = (("192.0.2.1", 1), ("192.0.2.1", 2), ("192.0.2.1", 3))
    rows = [instance("a", "10.0.0.1", own="db.example.com")]
    lookup = DnsHarness(FakeAgent(web=rows), exchange, recursors=servers, recursor_timeout_s=0.5)
    assert addresses(lookup("www.example.com", tcp=True)) == ["192.0.2.3"]
    assert asked == [(server, True, 0.5) for server in servers]
    alias = lookup("web.service.consul")
    assert addresses(alias) == ["192.0.2.3", "db.example.com."]
    assert alias.header.ra == 1
    none = DnsHarness(FakeAgent(), exchange, recursors=servers[:1])("www.example.com", edns=999)
    assert (none.header.rcode, none.header.ra, none.header.aa) == (SERVFAIL, 1, 0)
    assert none.ar[0].rtype == dns.OPT


def test_answers_to_other_questions_are_not_passed_on() -> None:
    async def exchange(data: bytes, _server: Any, _tcp: bool, _timeout: float) -> bytes:
        reply = dnslib.DNSRecord.question("evil.example").reply()
        reply.header.id = int.from_bytes(data[:2], "big")
        return bytes(reply.pack())

    lookup = DnsHarness(FakeAgent(), exchange, recursors=(("192.0.2.1", 53),))
    assert lookup("www.example.com").header.rcode == SERVFAIL


def test_answers_of_recursors_come_as_they_are_under_the_clients_id() -> None:
    sent: list[bytes] = []
    asked = dnslib.DNSRecord.question("www.example.com")
    # Names written out, where a packer would point back to the first one
    record = b"\3www\7example\3com\0\0\1\0\1\0\0\0\5\0\4\xc0\0\2\1"

    async def exchange(data: bytes, _server: Any, _tcp: bool, _timeout: float) -> bytes:
        sent.append(data)
        return data[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + data[12:33] + record

    lookup = DnsHarness(FakeAgent(), exchange, recursors=(("192.0.2.1", 53),))
    answers = [lookup.raw(bytes(asked.pack())) for _ in range(3)]
    for answer in answers:
        assert answer is not None
        assert answer[:2] == bytes(asked.pack())[:2]
        assert answer[33:] == record
    ids = {data[:2] for data in sent}
    assert len(sent) == 3
    assert ids != {bytes(asked.pack())[:2]}, "an id of its own for each"


def test_messages_that_are_none() -> None:
    lookup = DnsHarness(FakeAgent())
    answer = bytes.fromhex("123481800001000000000000")
    assert lookup.raw(b"") is None
    assert lookup.raw(answer) is None
    assert lookup.raw(bytes.fromhex("1234010000020000000000000000010001")) == bytes.fromhex(
        "123481010000000000000000"
    )
    assert lookup.raw(bytes.fromhex("1234280000010000000000000000010001")) == bytes.fromhex(
        "1234a8040000000000000000"
    )


def test_metadata_as_text() -> None:
    assert rfc1464("key", "value") == "key=value"
    assert rfc1464("k=e`y", "v`") == "k`=e``y=v``"
    assert rfc1464("  k ", "v") == "` ` k` =v"
    meta = {"rack": "7", "RFC1035-a": "plain"}
    lookup = DnsHarness(FakeAgent(web=[instance("a", "10.0.0.1", meta=meta)]))
    assert addresses(lookup("a.node.consul", "TXT")) == ['"plain"', '"rack=7"']
    assert len(lookup("a.node.consul").ar) == 2
    bare = DnsHarness(
        FakeAgent(web=[instance("a", "10.0.0.1", meta=meta)]), enable_additional_node_meta_txt=False
    )
    assert bare("a.node.consul").ar == []
    assert len(bare("web.service.consul", "SRV").ar) == 1
    assert len(bare("a.node.consul", "ANY").rr) == 3


def test_reverse_addresses() -> None:
    assert reverse_address(dns.name_of("4.3.2.1.in-addr.arpa")) == "1.2.3.4"
    assert reverse_address(dns.name_of("3.2.1.in-addr.arpa")) == ""
    assert reverse_address(dns.name_of("999.3.2.1.in-addr.arpa")) == ""
    assert reverse_address(dns.name_of("1" + ".0" * 31 + ".ip6.arpa")) == "::1"
    assert reverse_address(dns.name_of("x" + ".0" * 31 + ".ip6.arpa")) == ""


def test_far_away_instances_are_shown_by_their_wan_address() -> None:
    row = instance("a", "10.0.0.1", own="10.9.9.9")
    row = replace(
        row,
        node=replace(row.node, datacenter="dc2", tagged_addresses={"wan": "192.0.2.1"}),
        service=replace(row.service, tagged_addresses={"wan": ServiceAddress("192.0.2.2", 81)}),
    )
    lookup = DnsHarness(FakeAgent(web=[row]), translate_wan_addrs=True)
    assert addresses(lookup("web.service.dc2.consul")) == ["192.0.2.2"]
    assert addresses(lookup("web.service.consul")) == ["10.9.9.9"]
    assert lookup("web.service.dc2.consul", "SRV").rr[0].rdata.port == 81
    assert addresses(lookup("a.node.dc2.consul")) == ["192.0.2.1"]


@pytest.mark.parametrize("kind", ["A", "SRV"])
async def test_the_largest_answers_are_not_made_in_the_callback_of_the_socket(kind: str) -> None:
    question = bytes(dnslib.DNSRecord.question("web.service.consul", kind).pack())
    server = DnsHarness(FakeAgent(web=fleet(4000))).server
    for _ in range(2):  # the second time, the instances are prepared
        outcome = server.handle(question, "192.0.2.99", True)
        assert asyncio.iscoroutine(outcome)
        assert len(await outcome or b"") > 40_000


def test_an_unknown_address_does_not_exist_without_recursors() -> None:
    lookup = DnsHarness(FakeAgent())
    assert lookup("9.9.9.9.in-addr.arpa", "PTR").header.rcode == NXDOMAIN
    assert lookup("9." * 32 + "ip6.arpa", "PTR").header.rcode == NXDOMAIN
    assert lookup("10.in-addr.arpa", "PTR").header.rcode != NXDOMAIN, "there may be names below it"


@pytest.mark.parametrize(
    ("label", "kind", "answers"),
    [("0a000001", "A", 1), ("0a000001", "AAAA", 0), ("0a000001", "SRV", 0), ("20" * 16, "A", 0)],
)
def test_an_address_name_answers_only_for_its_own_type(label: str, kind: str, answers: int) -> None:
    """Consul #10401."""
    lookup = DnsHarness(FakeAgent())
    for _ in range(2):
        reply = lookup(f"{label}.addr.dc1.consul", kind)
        assert (reply.header.rcode, len(reply.rr), len(reply.ar)) == (0, answers, 1 - answers)


def test_recursors_can_be_asked_in_random_order() -> None:
    """Consul #10611."""
    servers = (("192.0.2.1", 53), ("192.0.2.2", 53))
    asked: set[Any] = set()

    async def exchange(data: bytes, server: Any, *_: object) -> bytes:
        asked.add(server)
        return bytes(dnslib.DNSRecord.parse(data).reply().pack())

    lookup = DnsHarness(FakeAgent(), exchange, recursors=servers, recursor_strategy="random")
    for _ in range(20):
        lookup("www.example.com")
    assert asked == set(servers)


@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_an_answer_fits_the_clients_buffer_together_with_its_opt_record(kind: str) -> None:
    """Consul #10009."""
    lookup = DnsHarness(FakeAgent(web=fleet(50)))
    subnet = dnslib.EDNSOption(8, b"\0\1\x18\0abc")
    for size in range(600, 660, 3):
        query = dnslib.DNSRecord.question("web.service.consul", kind)
        query.add_ar(dnslib.EDNS0(udp_len=size, opts=[subnet]))
        for _ in range(3):  # the later ones come from the cache
            assert size - 70 < len(lookup.raw(bytes(query.pack()))) <= size


@pytest.mark.parametrize(
    ("host", "kind", "expected"),
    [
        ("both.example", "A", ["192.0.2.1"]),
        ("both.example", "AAAA", ["2001:db8::1"]),
        ("both.example", "SRV", ["192.0.2.1"]),
        ("six.example", "A", []),
        ("six.example", "SRV", ["2001:db8::6"]),
        ("six.example", "ANY", ["2001:db8::6"]),
        ("dual.node.consul", "A", ["10.0.0.1"]),
        ("dual.node.consul", "AAAA", ["fd00::1"]),
        ("outside.node.consul", "AAAA", ["2001:db8::1"]),
    ],
)
def test_an_alias_leads_to_addresses_of_the_requested_family(
    host: str, kind: str, expected: list[str]
) -> None:
    zone = dnslib.RR.fromZone(
        "both.example. A 192.0.2.1\nboth.example. AAAA 2001:db8::1\nsix.example. AAAA 2001:db8::6"
    )

    async def recursor(message: bytes, *_: object) -> bytes:
        reply = dnslib.DNSRecord.parse(message).reply()
        reply.add_answer(*(r for r in zone if (r.rname, r.rtype) == (reply.q.qname, reply.q.qtype)))
        return bytes(reply.pack())

    dual = instance("dual", "10.0.0.1")
    dual = replace(dual, node=replace(dual.node, tagged_addresses={"lan_ipv6": "fd00::1"}))
    agent = FakeAgent(web=[instance("a", host)], db=[dual, instance("outside", "both.example")])
    lookup = DnsHarness(agent, recursor, recursors=(("192.0.2.53", 53),))
    names = ["web.service", "web.query"] + ([] if kind == "SRV" else ["a.node"])
    for name in names:
        answer = lookup(f"{name}.consul", kind)
        found = [str(r.rdata) for r in answer.rr + answer.ar if r.rtype in {dns.A, dns.AAAA}]
        assert found == expected, name
