"""Views and the publisher in virtual time, with default deny. `test_fuzz_wake_ups` generates histories."""

import asyncio
import random
from types import SimpleNamespace
from typing import Any

import dnslib
import pytest

from proconsul.domain.base import raw_bytes
from proconsul.domain.catalog import subscriptions
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import AclNotFoundError, DomainError, NoLeaderError
from proconsul.interfaces.dns.server import DnsServer
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.reads.views import health
from proconsul.rpc.errors import DeadlineError
from proconsul.server.streaming.endpoints import streaming
from proconsul.server.streaming.publisher import EventPublisher, SubscriptionResetError
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.settings.dns import Dns
from proconsul.wire.gotime import encode_time
from tests.support.views_in_memory import Client, nodes, running_client

pytestmark = pytest.mark.virtual_time


WEB = Subject(Topic.HEALTH, "web")
STALE = "/v1/health/service/web?stale"
CACHED = "/v1/health/service/web?cached"

client = pytest.fixture(running_client, name="client")


async def test_stale_reads_and_watches_need_no_rpc_and_get_only_changed_rows(
    client: Client,
) -> None:
    watch = await client.watch(allow_stale=False)
    client.register("n0")
    assert nodes(await watch) == nodes(await client.read()) == ["n0", "n1"]
    assert [len(event.upserts or ()) for event in client.events] == [1, 1]
    assert not client.fetched


async def test_reads_of_the_leader_that_do_not_wait_see_all_earlier_writes(client: Client) -> None:
    await client.read()
    client.register("n2")  # the view gets no time to learn of it
    for fields in ({}, {"min_query_index": 1}, {"require_consistent": True, "min_query_index": 1}):
        assert nodes(await client.read(allow_stale=False, **fields)) == ["n1", "n2"]
    assert len(client.fetched) == 3


async def test_a_watch_that_is_ahead_of_the_view_is_left_to_the_servers(client: Client) -> None:
    await client.read(min_query_index=999)
    assert [request.min_query_index for request in client.fetched] == [999]


async def test_a_watch_of_the_leader_leaves_a_server_that_has_lost_it(client: Client) -> None:
    watch = await client.watch(allow_stale=False)
    client.server.is_leader = False
    client.server.age_ns = 7_000_000_000
    with pytest.raises(NoLeaderError):
        await asyncio.wait_for(watch, 2)
    stale = await client.read()
    assert not stale.known_leader
    assert stale.last_contact_ns > 6_900_000_000


async def test_an_invalid_filter_fails_before_the_wait(client: Client) -> None:
    index = (await client.read()).index
    with pytest.raises(DomainError):
        await asyncio.wait_for(client.read(min_query_index=index, filter="Nope == 1"), 1)
    assert nodes(await client.read(filter="Service.Port == 81")) == []


async def test_a_silent_server_shows_in_the_age_and_then_ends_reads(client: Client) -> None:
    for path in (CACHED, STALE, STALE):
        await client.http.send_request(path, "app")
    client.is_silent = True
    await asyncio.sleep(1.5)
    assert (await client.read()).last_contact_ns == pytest.approx(1.5e9, rel=0.01)
    assert client.http.lookup(STALE, "app")
    with pytest.raises(DeadlineError):
        await client.read(max_stale_duration_ns=10**9)
    await asyncio.sleep(1)
    assert not client.http.lookup(STALE, "app")
    assert (await client.http.send_request(STALE, "app")).status == 500
    await asyncio.sleep(57.5)
    assert b"Age: 60\r\nX-Cache: HIT" in (await client.http.send_request(CACHED, "app")).head
    assert not len(client.agent.cache)
    client.allow(nodes="x")
    assert (await client.http.send_request(CACHED, "app")).status == 500


async def test_views_move_to_another_server_without_rows_or_wake_ups(client: Client) -> None:
    watch = await client.watch()
    client.change_server()
    await asyncio.sleep(30)
    assert [bool(event.upserts) for event in client.events] == [True, False]
    assert (client.publisher.count, watch.done()) == (1, False)
    client.register("n2")
    assert nodes(await watch) == ["n1", "n2"]


async def test_consuls_servers_get_ordinary_rpcs_until_they_are_replaced(client: Client) -> None:
    watch = await client.watch()
    client.error = remote_error(subscriptions.UNSUPPORTED)
    assert nodes(await asyncio.wait_for(watch, 2)) == nodes(await client.read()) == ["n1"]
    assert len(client.fetched) == 2
    client.error = None
    await asyncio.sleep(10)
    assert isinstance(await client.read(), health.ViewResponse)


async def test_an_expired_token_loses_its_watches_and_cached_responses(client: Client) -> None:
    client.set_token(raw_expiration_time=raw_bytes(encode_time(client.server.now_ns + 1)))
    watch = await client.watch()
    for path in (CACHED, STALE, STALE):
        await client.http.send_request(path, "app")
    client.server.now_ns += 10**9
    with pytest.raises(AclNotFoundError):
        await asyncio.wait_for(watch, 2)
    assert not client.http.lookup(STALE, "app")
    assert (await client.http.send_request(CACHED, "app")).status == 403


def dns_of(client: Client, **options: Any) -> DnsServer:
    settings = DnsSettings("dc1", "c1", (b"consul",), options=Dns(**options))
    clock = asyncio.get_running_loop().time
    no_recursor: Any = None
    rng = random.Random(1)
    return DnsServer(client.agent, settings, no_recursor, lambda: "app", rng, clock, clock)


async def addresses(dns: DnsServer, question: bytes) -> list[str]:
    answer: Any = dns.handle(question, "127.0.0.1", False)
    data = answer if isinstance(answer, bytes) else await answer
    return [str(record.rdata) for record in dnslib.DNSRecord.parse(data).rr]


async def test_the_instances_behind_an_alias_are_drawn_again_each_second(client: Client) -> None:
    for number in range(2, 9):
        client.register(f"n{number}")
    client.register("n1", "web-alias", address="web.service.consul")
    question = bytes(dnslib.DNSRecord.question("web-alias.service.consul").pack())
    dns = dns_of(client)
    seen: set[str] = set()
    for _ in range(30):
        seen.update(await addresses(dns, question))
        await asyncio.sleep(1)
    assert seen == {"web.service.consul.", *(f"10.0.0.{number}" for number in range(1, 9))}


async def test_cached_responses_follow_their_own_view_only(client: Client) -> None:
    dns = dns_of(client)
    question = bytes(dnslib.DNSRecord.question("web.service.consul").pack())
    for _ in range(2):
        assert await addresses(dns, question) == ["10.0.0.1"]
        assert b"Query-Backend: streaming" in (await client.http.send_request(STALE, "app")).head
    await client.read(service_name="web2")
    client.register("n3", "web2")
    await asyncio.sleep(5)
    assert client.http.lookup(STALE, "app")
    assert dns._cache.get(question, False)
    client.register("n2")
    client.allow(nodes="n2")
    await asyncio.sleep(0.01)
    assert not client.http.lookup(STALE, "app")
    assert await addresses(dns, question) == ["10.0.0.2"]
    client.is_silent = True
    await asyncio.sleep(3)
    assert not dns._cache.get(question, False)


async def test_unread_views_expire_on_both_sides(client: Client) -> None:
    await asyncio.gather(client.read(), *(client.read(service_name=f"web{n}") for n in range(150)))
    assert (client.views.count, client.publisher.count, client.fetched) == (151, 151, [])
    await asyncio.sleep(80)
    assert (client.views.count, client.publisher.count) == (1, 1)
    await asyncio.sleep(health.IDLE_S)
    assert (client.views.count, client.publisher.count) == (0, 0)
    assert client.views.contact("dc1") is None


@pytest.fixture(params=["VIEWS_MAX", "BYTES_MAX", "VIEW_BYTES_MAX"])
def _low_limit(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    module = subscriptions if request.param == "VIEW_BYTES_MAX" else health
    monkeypatch.setattr(module, request.param, 1)


@pytest.mark.usefixtures("_low_limit")
async def test_beyond_a_limit_reads_are_ordinary_rpcs(client: Client) -> None:
    await client.read(service_name="web2")
    assert (nodes(await client.read()), len(client.fetched)) == (["n1"], 1)


async def test_other_datacenters_get_no_local_tokens_and_consul_no_polls(client: Client) -> None:
    await client.read()
    routes: Any = SimpleNamespace(is_local_token="local".__eq__, discovery_token=lambda _: "")
    subsystem = streaming(client.server.context, client.publisher, "dc2".__eq__, routes)
    views = [subscriptions.ViewRequest(token=token) for token in ("local", "global")]
    for endpoint in subsystem.endpoints:
        assert endpoint.prepare is not None
        sent = endpoint.prepare(subscriptions.ChannelRequest(datacenter="dc2", subscribe=views))
        assert [view.token for view in sent.subscribe] == ["", "global"]
        with pytest.raises(DomainError, match="can't find service"):
            endpoint.prepare(subscriptions.ChannelRequest(datacenter="dc3"))


async def test_subscribers_share_events_and_a_slow_one_gets_a_merged_delta(client: Client) -> None:
    first, second, slow = [await client.publisher.subscribe(WEB, "app") for _ in range(3)]
    assert await first.next() is await second.next() is await slow.next()
    for port in range(100):
        client.register("n2", port=port)
        assert await first.next() is await second.next()
    assert [row.service.port for row in (await slow.next()).upserts] == [99]
    assert await slow.poll() is None


async def test_only_an_index_that_still_identifies_the_rows_resumes(client: Client) -> None:
    async def resumes(index: int) -> bool:
        return (await client.publisher.subscribe(WEB, "app", index)).is_resumed

    context = client.server.context
    index = context.index
    assert (await resumes(index), await resumes(index - 1)) == (True, False)
    client.allow(nodes="n")
    assert not await resumes(index)
    client.register("n2")
    resumed = await client.publisher.subscribe(WEB, "app", context.index)
    assert await resumed.poll() is None
    context.fsm.restore([b"".join(context.fsm.snapshot())])
    assert not await resumes(context.index)
    with pytest.raises(SubscriptionResetError, match="restored"):
        await resumed.next()


async def test_a_hidden_service_reveals_neither_its_index_nor_its_changes(client: Client) -> None:
    client.register("n1", "db")
    hidden = await client.publisher.subscribe(Subject(Topic.HEALTH, "db"), "app")
    assert (await hidden.next()).index == 1
    client.register("n2", "db")
    assert await hidden.poll() is None
    assert (await client.read(service_name="db", connect=True)).index == 0


async def test_a_server_that_has_not_caught_up_publishes_no_empty_list(client: Client) -> None:
    publisher = EventPublisher(client.server.context.store, client.server.tokens, lambda: False)
    with pytest.raises(NoLeaderError):
        await publisher.subscribe(WEB, "app")


async def test_dns_answers_from_a_view_without_servers_until_max_stale(client: Client) -> None:
    dns = dns_of(client, max_stale_s=60)
    question = bytes(dnslib.DNSRecord.question("web.service.consul").pack())
    await addresses(dns, question)
    client.is_silent = True
    for _ in range(55):
        await asyncio.sleep(1)
        assert await addresses(dns, question) == ["10.0.0.1"]
    assert not client.fetched
    await asyncio.sleep(10)
    assert not await addresses(dns, question)


async def test_dns_stops_answering_when_its_token_expires_during_an_outage(client: Client) -> None:
    dns = dns_of(client)
    question = bytes(dnslib.DNSRecord.question("web.service.consul").pack())
    await addresses(dns, question)
    client.is_silent = True
    await asyncio.sleep(10)
    client.set_token(raw_expiration_time=raw_bytes(encode_time(client.server.now_ns - 1)))
    await asyncio.sleep(1)
    assert not await addresses(dns, question)


@pytest.mark.parametrize("is_remote", [False, True])
async def test_a_remote_view_with_rare_heartbeats_serves_only_watches(
    client: Client, is_remote: bool
) -> None:
    """The forwarding server notices a revoked local token only at a heartbeat."""
    client.views._datacenter = "dc2" if is_remote else "dc1"
    watch = asyncio.create_task(
        client.read(datacenter="dc1", min_query_index=(await client.read(datacenter="dc1")).index)
    )
    await asyncio.sleep(70)
    client.register("n2")
    assert nodes(await asyncio.wait_for(watch, 0.1)) == ["n1", "n2"]
    assert (client.views.contact("dc1") is None) == is_remote
    await client.read(datacenter="dc1")
    assert len(client.fetched) == is_remote
    for _ in range(3):
        await asyncio.sleep(40)
        client.fetched.clear()
        await client.read(datacenter="dc1")
    assert not client.fetched
