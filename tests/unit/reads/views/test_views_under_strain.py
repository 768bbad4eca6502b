"""Views with hostile callers, slow tokens, rate limits and lagging servers, in virtual time."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.acl.requests import ACLTokenBatchDeleteRequest
from proconsul.domain.catalog import subscriptions as s
from proconsul.domain.catalog import types as c
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import AclNotFoundError, OverloadedError, RetryElsewhereError
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.reads.views.health import ViewResponse
from proconsul.rpc import methods
from proconsul.rpc.limits import ENFORCING
from proconsul.rpc.table import Call
from proconsul.runtime.clients import BusyError
from proconsul.server.streaming import endpoints, forwarding
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.settings.limits import Rates
from tests.support.views_in_memory import ID, Client, nodes, running_client

pytestmark = pytest.mark.virtual_time


client = pytest.fixture(running_client, name="client")


def resolve_others_slowly(client: Client, delay_s: float) -> None:
    """All tokens but `app` need the primary datacenter, which gives them the same permissions."""
    tokens: Any = client.server.tokens
    resolve = tokens.resolve
    known = tokens.known

    async def slowly(token: str) -> Any:
        if token != "app":
            await asyncio.sleep(delay_s)
        return await resolve("app")

    tokens.resolve = slowly
    tokens.known = lambda token: known(token) if token == "app" else None


async def test_new_views_with_slow_tokens_hold_up_no_watch(client: Client) -> None:
    watch = await client.watch()
    resolve_others_slowly(client, 0.2)
    reads = (client.read(service_name="web9", token=f"t{n}") for n in range(100))
    await asyncio.gather(*reads, return_exceptions=True)
    client.register("n2")
    assert nodes(await asyncio.wait_for(watch, 2)) == ["n1", "n2"]
    client.register("n1", "web2")
    late = client.read(service_name="web2", min_query_index=1)
    assert nodes(await asyncio.wait_for(late, 6)) == ["n1"]


async def test_slow_tokens_hold_up_no_revocation(client: Client) -> None:
    resolve_others_slowly(client, 15)
    await client.publisher.subscribe(Subject(Topic.HEALTH, "web"), "other")
    watch = await client.watch()
    client.server.apply(Type.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest([ID]))
    with pytest.raises(AclNotFoundError):
        await asyncio.wait_for(watch, 0.1)


async def test_a_watch_does_not_go_back_to_the_state_of_a_lagging_server(client: Client) -> None:
    fsm = client.server.context.fsm
    earlier = b"".join(fsm.snapshot())
    client.register("n2")
    watch = await client.watch()
    client.server.is_leader = False
    client.server.age_ns = 10**10
    fsm.restore([earlier])
    await asyncio.sleep(10)
    client.register("n3")
    assert nodes(await watch) == ["n1", "n3"]


async def test_cached_reads_do_not_freeze_while_a_server_has_no_capacity(client: Client) -> None:
    path = "/v1/health/service/web?cached"
    await client.http.send_request(path, "app")
    client.error = remote_error(OverloadedError.MESSAGE)
    await asyncio.sleep(2)
    client.register("n2")
    await asyncio.sleep(40)
    assert b'"n2"' in (await client.http.send_request(path, "app")).body


async def test_the_rate_limit_counts_new_views_and_no_heartbeats(client: Client) -> None:
    watch = await client.watch()
    limits = client.server.request_limits
    limits.change(Rates(ENFORCING, read_rate=1))
    reads = (client.read(service_name=f"web{n}") for n in range(30))
    responses = await asyncio.gather(*reads, return_exceptions=True)
    assert sum(isinstance(response, ViewResponse) for response in responses) == 10
    limits.admit(methods.SUBSCRIPTION_POLL)
    client.register("n2")
    assert nodes(await watch) == ["n1", "n2"]


@pytest.mark.parametrize("limit", ["CHANNELS_MAX", "VIEWS_MAX"])
async def test_one_address_leaves_capacity_for_others(
    client: Client, limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoints, limit, 8)
    routes: Any = client.server
    channels = endpoints.Channels(client.server.context, client.publisher, routes)

    async def open_from(host: str, number: int) -> None:
        views = [s.ViewRequest(1, "web", token="app")]
        request = s.ChannelRequest(channel=f"{number:32}", min_query_index=1, subscribe=views)
        assert (await channels.poll(request, Call(NOBODY, (host, number)))).events

    for number in range(4):
        await open_from("10.0.0.1", number)
    with pytest.raises(BusyError):
        await open_from("10.0.0.1", 4)
    await open_from("10.0.0.2", 5)


async def test_a_hidden_service_is_not_even_queried(client: Client) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(Subject, "query")
        assert nodes(await client.read(service_name="db")) == []


async def test_names_that_are_not_utf_8_do_not_break_the_channel(client: Client) -> None:
    row = c.NodeService(id="\udcff", service="web")
    client.server.apply(Type.REGISTER, c.RegisterRequest(node="n2", address="a", service=row))
    await client.read(service_name="web\udcff")
    watch = await client.watch()
    client.server.apply(Type.DEREGISTER, c.DeregisterRequest(node="n2"))
    client.register("n3")
    assert nodes(await watch) == ["n1", "n3"]
    assert not client.fetched


async def test_cached_reads_have_the_age_of_a_server_without_a_leader(client: Client) -> None:
    await client.read()
    client.server.is_leader = False
    client.server.age_ns = 60 * 10**9
    await asyncio.sleep(2)
    request = ServiceSpecificRequest(service_name="web", token="app")
    found = await client.views.read_cached(request, None)
    assert found is not None
    assert found[1] == pytest.approx(60, abs=1.5)


async def test_fake_digests_and_empty_requests_count_as_reads(client: Client) -> None:
    routes: Any = client.server
    channels = endpoints.Channels(routes.context, client.publisher, routes)
    routes.request_limits.change(Rates(ENFORCING, read_rate=1))
    views = [s.ViewRequest(n, "web", token="app", digest="fake") for n in range(64)]
    name = "a" * 32
    call = Call(NOBODY, None)
    request = s.ChannelRequest(channel=name, min_query_index=1, subscribe=views)
    events = (await channels.poll(request, call)).events or ()
    assert 0 < sum(event.op is not s.ViewOp.REFUSED for event in events) < 10
    for channel, number in ((name, 9), ("b" * 32, 1), ("b" * 32, 2)):
        for handler in (channels.poll, channels.change):
            with pytest.raises(RetryElsewhereError):
                await handler(s.ChannelRequest(channel=channel, min_query_index=number), call)
    assert (await channels.poll(s.ChannelRequest(channel=name, min_query_index=2), call)).is_open


async def test_unchanged_views_change_servers_within_a_low_rate_limit(client: Client) -> None:
    for n in range(40):
        client.register("n1", f"web{n}")
        await client.read(service_name=f"web{n}")
    client.server.request_limits.change(Rates(ENFORCING, read_rate=1))
    client.events.clear()
    client.change_server()
    await asyncio.sleep(3)
    assert [event.op for event in client.events] == [s.ViewOp.DELTA] * 40


async def test_a_forwarded_channel_ends_with_its_local_token(client: Client) -> None:
    local = {"a", "b"}
    routes: Any = SimpleNamespace(
        is_local_token=local.__contains__,
        discovery_token=lambda _: "",
        request_limits=client.server.request_limits,
    )
    first = forwarding.ForwardedChannels(routes)
    second = forwarding.ForwardedChannels(routes)
    remote = endpoints.Channels(client.server.context, client.publisher, routes)

    async def poll(token: str, number: int, via: forwarding.ForwardedChannels = first) -> bool:
        views = [s.ViewRequest(1, "web", token=token)] if number == 1 else None
        request = s.ChannelRequest(channel=token * 32, min_query_index=number, subscribe=views)
        return (await remote.poll(via.prepare(request), Call(NOBODY, None))).is_open

    assert all([await poll(token, number) for number in (1, 2) for token in "ab"])
    local.remove("a")
    assert await poll("b", 3)
    assert not await poll("a", 3)
    assert not await poll("a", 3, second)
    local.add("c")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(forwarding, "TOKENS_MAX", 2)
        with pytest.raises(BusyError):
            await poll("c", 1)
        await asyncio.sleep(forwarding.FORGET_S)
        assert await poll("c", 1)
