"""Views with hostile callers, slow tokens, rate limits and lagging servers, in virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from views_in_memory import ID, Client, nodes, scenario

from proconsul.agent.views.health import ViewResponse
from proconsul.domain import catalog as c
from proconsul.domain import subscriptions as s
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.acl.requests import ACLTokenBatchDeleteRequest
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.messages import MessageType as Type
from proconsul.rpc import methods
from proconsul.rpc.limits import ENFORCING, Rates
from proconsul.rpc.table import Call
from proconsul.runtime.clients import BUSY, BusyError
from proconsul.server.streaming import endpoints
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.errors import RemoteError


def resolve_others_slowly(client: Client, delay_s: float) -> None:
    """All tokens but `app` need the primary datacenter, which gives them the same permissions."""
    tokens: Any = client.server.tokens
    resolve, known = tokens.resolve, tokens.known

    async def slowly(token: str) -> Any:
        if token != "app":
            await asyncio.sleep(delay_s)
        return await resolve("app")

    tokens.resolve, tokens.known = slowly, lambda token: known(token) if token == "app" else None


@scenario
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


@scenario
async def test_slow_tokens_hold_up_no_revocation(client: Client) -> None:
    resolve_others_slowly(client, 15)
    await client.publisher.subscribe(Subject(Topic.HEALTH, "web"), "other")
    watch = await client.watch()
    client.server.apply(Type.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest([ID]))
    with pytest.raises(AclNotFoundError):
        await asyncio.wait_for(watch, 0.1)


@scenario
async def test_a_watch_does_not_go_back_to_the_state_of_a_lagging_server(client: Client) -> None:
    fsm = client.server.context.fsm
    earlier = b"".join(fsm.snapshot())
    client.register("n2")
    watch = await client.watch()
    client.server.is_leader, client.server.age_ns = False, 10**10
    fsm.restore([earlier])
    await asyncio.sleep(10)
    client.register("n3")
    assert nodes(await watch) == ["n1", "n3"]


@scenario
async def test_cached_reads_do_not_freeze_while_a_server_has_no_capacity(client: Client) -> None:
    path = "/v1/health/service/web?cached"
    await client.http.ask(path, "app")
    client.error = RemoteError(BUSY)
    await asyncio.sleep(2)
    client.register("n2")
    await asyncio.sleep(40)
    assert b'"n2"' in (await client.http.ask(path, "app")).body


@scenario
async def test_the_rate_limit_counts_new_views_and_no_heartbeats(client: Client) -> None:
    watch, limits = await client.watch(), client.server.request_limits
    limits.change(Rates(ENFORCING, read=1))
    reads = (client.read(service_name=f"web{n}") for n in range(30))
    responses = await asyncio.gather(*reads, return_exceptions=True)
    assert sum(isinstance(response, ViewResponse) for response in responses) == 10
    limits.admit(methods.SUBSCRIPTION_POLL)
    client.register("n2")
    assert nodes(await watch) == ["n1", "n2"]


@pytest.mark.parametrize("limit", ["CHANNELS_MAX", "VIEWS_MAX"])
def test_one_address_leaves_capacity_for_others(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run(client: Client) -> None:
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

    monkeypatch.setattr(endpoints, limit, 8)
    scenario(run)()


@scenario
async def test_a_hidden_service_is_not_even_queried(client: Client) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(Subject, "query")
        assert nodes(await client.read(service_name="db")) == []


@scenario
async def test_names_that_are_not_utf_8_do_not_break_the_channel(client: Client) -> None:
    row = c.NodeService(id="\udcff", service="web")
    client.server.apply(Type.REGISTER, c.RegisterRequest(node="n2", address="a", service=row))
    await client.read(service_name="web\udcff")
    watch = await client.watch()
    client.server.apply(Type.DEREGISTER, c.DeregisterRequest(node="n2"))
    client.register("n3")
    assert nodes(await watch) == ["n1", "n3"]
    assert not client.fetched
