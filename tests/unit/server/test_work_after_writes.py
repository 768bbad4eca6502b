"""A write causes no work in the parts of a server that it does not concern."""

import asyncio
from functools import partial
from unittest import mock

import pytest

from proconsul.cluster import server_members
from proconsul.diagnostics.sites.history import keeper
from proconsul.diagnostics.sites.services import SummaryBuilder
from proconsul.diagnostics.sites.summary import SiteSummary
from proconsul.domain.acl.types import ACLPolicy, ACLToken
from proconsul.domain.catalog import types as catalog
from proconsul.domain.diagnosis.history import HistoryRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as peering
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.mesh.edge import statuses
from proconsul.peering.listing import PeeringReads
from proconsul.peering.tracker import StreamTracker
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.server.streaming import publisher
from proconsul.server.streaming.topics import Subject, Topic
from tests.support.edge_entries import http_route, protocol
from tests.support.endpoint_support import ServerInMemory
from tests.support.promotion_support import MASTER
from tests.support.scheduling import use_clock
from tests.support.single_server import call, leading_server
from tests.support.waiting import until
from tests.unit.mesh.intentions.test_intention_entries import Server as ServerWithEntries

FIRST_ID = "11111111-1111-1111-1111-111111111111"


async def let_woken_tasks_run() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


def spy(monkeypatch: pytest.MonkeyPatch, owner: object, name: str) -> mock.Mock:
    wrapper = mock.create_autospec(getattr(owner, name), side_effect=getattr(owner, name))
    monkeypatch.setattr(owner, name, wrapper)
    return wrapper


def test_the_tags_of_a_server_are_parsed_again_only_after_a_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    parse = spy(monkeypatch, server_members, "parse_server")

    def port_of(port: str) -> int:
        tags = {"role": "consul", "build": "1.8.7:", "port": port, "vsn": "2"}
        member = Member("parsed-once", ("10.0.0.1", 8301), tags, MemberStatus.ALIVE)
        server = server_members.server_of(member)
        assert server is not None
        return server.address[1]

    assert [port_of("8300"), port_of("8300"), port_of("8400")] == [8300, 8300, 8400]
    assert parse.call_count == 2


async def test_a_new_token_is_compared_with_subscribers_only_if_there_are_any(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rounds = spy(monkeypatch, publisher, "next_change")
    async with leading_server() as server, TaskScope("test") as scope:
        events = publisher.EventPublisher(server.store, server.acl, lambda: True)
        _ = scope.spawn("tokens", events.watch_tokens())
        await call(server, "ACL.TokenSet", acl_token=ACLToken())
        await let_woken_tasks_run()
        assert not rounds.called
        await events.subscribe(Subject(Topic.HEALTH, "web"), MASTER)
        await until(lambda: rounds.called)


async def test_statuses_are_not_planned_while_there_is_no_gateway_and_no_route(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_clock(float)
    plan = spy(monkeypatch, statuses.StatusPlanner, "plan")
    server = ServerWithEntries()
    async with TaskScope("test") as scope:
        _ = scope.supervise("statuses", partial(statuses._run, server))
        await until(lambda: plan.called)
        server.write(protocol("web"))
        await let_woken_tasks_run()
        assert plan.call_count == 1
        server.write(http_route("r"))
        await until(lambda: plan.call_count > 1)


async def test_a_new_peering_needs_no_second_entry_in_the_log_but_its_stream_does(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_clock(float)
    server = ServerInMemory()
    barrier = spy(monkeypatch, server, "barrier")
    tracker = StreamTracker()
    request = peering.PeeringWriteRequest(peering.Peering(FIRST_ID, "east"))
    async with TaskScope("test") as scope:
        _ = scope.spawn("announce", PeeringReads(server, tracker, lambda: 1).announce_changes())
        await let_woken_tasks_run()
        await server.apply(MessageType.PEERING_WRITE, request)
        await let_woken_tasks_run()
        assert not barrier.called
        tracker.record(FIRST_ID).connect()
        await server.apply(MessageType.PEERING_WRITE, request)
        await until(lambda: barrier.called)


async def test_only_a_large_change_is_described_on_a_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    compute = spy(monkeypatch, keeper, "compute")
    async with leading_server() as server:

        async def uses_thread(name: str, rules: str) -> bool:
            await call(server, "ACL.PolicySet", policy=ACLPolicy(name=name, rules=rules))
            request = HistoryRequest(token=MASTER)
            report = await server.call(methods.FEDERATION_FINDING_HISTORY, request)
            assert name in {row.name for row in report.changes}
            return any(given.args[0] is keeper.drafts for given in compute.call_args_list)

        assert not await uses_thread("small", 'operator = "read"')
        assert await uses_thread("large", "#" * 10_000)


async def test_a_summary_is_assembled_again_only_if_a_part_has_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assemble = spy(monkeypatch, SummaryBuilder, "_assemble")
    read_changes = spy(monkeypatch, SiteSummary, "_changed")
    server = ServerInMemory()
    summary = SiteSummary(server)

    async def register(port: int, status: str) -> None:
        service = catalog.NodeService(id="web", service="web", port=port)
        check = catalog.HealthCheck(node="n", check_id="up", service_id="web", status=status)
        request = catalog.RegisterRequest(node="n", service=service, check=check)
        await server.apply(MessageType.REGISTER, request)
        await summary.refresh({"dc1"})

    await register(80, catalog.PASSING)
    await register(81, catalog.PASSING)
    await summary.refresh({"dc1"})
    assert (assemble.call_count, read_changes.call_count) == (1, 2)
    await register(81, catalog.CRITICAL)
    assert [row.name for row in summary.report.down] == ["web"]
