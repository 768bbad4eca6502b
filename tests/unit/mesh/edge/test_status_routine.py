"""The leaders of a federation store statuses, each for its own datacenter (docs/design/calls.md)."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from unittest import mock

import pytest

from proconsul.app.server import Server
from proconsul.domain.codec.unknown_fields import encode_whole
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.opaque import opaque
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest
from proconsul.federation.sync.lists.entries import ConfigEntryReplica
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.mesh.edge import statuses
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from proconsul.server.capabilities.callers import ConsulCallers
from proconsul.server.context import ServerContext
from proconsul.state.errors import StateError
from proconsul.telemetry.metrics import Metrics
from tests.interop.replica_support import archive_of
from tests.support.edge_entries import EdgeState, Json, gateway, http_route, protocol, reasons
from tests.support.enrolment_support import ROOT, Cluster, started_primary
from tests.support.promotion_support import MASTER, federation
from tests.support.server_support import running, server_config
from tests.support.waiting import until
from tests.unit.mesh.intentions.test_intention_entries import Server as InMemoryServer

cluster = pytest.fixture(started_primary, name="cluster")


async def _write(server: Server, entry: Json, token: str = ROOT) -> None:
    request = ConfigEntryRequest(c.UPSERT, "dc1", from_map(entry), token)
    await server.call(methods.CONFIG_ENTRY_APPLY, request)


async def _all_routes_have(server: Server, count: int, reason: str) -> None:
    def count_routes() -> int:
        routes = server.store.config_entries.all(c.HTTP_ROUTE).value
        return sum(reason in reasons(route) for route in routes)

    await until(lambda: count_routes() == count)


async def test_a_status_keeps_the_fields_that_only_consul_knows(cluster: Cluster) -> None:
    server = cluster.first
    struct = encode_whole(from_map(http_route("r")).normalize(), {b"Later": 1})
    request = ConfigEntryRequest(c.UPSERT, "dc1", opaque(c.HTTP_ROUTE, struct, []))
    await commit_entry(server.context, request)
    await _all_routes_have(server, 1, "GatewayNotFound")
    (stored,) = server.store.config_entries.replicated().opaque
    assert stored.reason == "unknown field Later"


async def test_a_gateway_with_sds_has_routes_only_while_all_of_consul_is_2_0_4(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(statuses, "_READER_POLL_S", 0.001)
    server = InMemoryServer()
    members: list[Member] = []
    server.replicas.callers = ConsulCallers(server.router, lambda: members)
    tls = {"SDS": {"ClusterName": "sds", "CertResource": "site"}}
    for entry in (protocol("web"), gateway() | {"TLS": tls}, http_route("r")):
        server.write(entry)

    def has_routes() -> bool | None:
        bound = server.store.config_entries.of_type(c.BoundAPIGatewayConfigEntry, "edge").value
        return bound and any(row.routes for row in bound.listeners or ())

    async with TaskScope("test") as scope:
        _ = scope.supervise("statuses", partial(statuses._run, server))
        await until(lambda: has_routes() is False)
        for build, is_open in (("2.0.4", True), ("1.16.4", False)):
            members.append(Member(build, ("10.0.0.9", 8301), {"build": build}, MemberStatus.ALIVE))
            await until(lambda wanted=is_open: has_routes() is wanted)


@pytest.mark.ci
async def test_a_restore_corrects_the_statuses_of_its_snapshot() -> None:
    orphan = {"Kind": c.BOUND_API_GATEWAY, "Name": "deleted"}
    state = EdgeState(protocol("web"), gateway(), http_route("r"), orphan)

    async def archive() -> AsyncIterator[bytes]:
        yield archive_of(10, b"".join(state.fsm.snapshot()))

    async with running(server := Server(server_config("s1"), Metrics())):
        await until(lambda: server.ready_for_consistent_reads)
        await server.snapshots.snapshot(SnapshotRequest(op=SnapshotOp.RESTORE), archive())
        await _all_routes_have(server, 1, "Bound")
        entries = server.store.config_entries
        await until(
            lambda: [row.name for row in entries.all(c.BOUND_API_GATEWAY).value] == ["edge"]
        )


@pytest.mark.nightly
async def test_many_statuses_cost_a_secondary_few_rounds_and_no_copies(cluster: Cluster) -> None:
    routes = 100
    primary = cluster.first
    await cluster.add_gateway()
    secondary, _ = await cluster.add_server("s2", "dc2")
    entries = [protocol("web"), *(http_route(f"r{number}") for number in range(routes))]
    await asyncio.gather(*(_write(primary, entry) for entry in entries))
    await _all_routes_have(secondary, routes, "GatewayNotFound")

    commit = ConfigEntryReplica.commit
    with (
        mock.patch.object(
            ConfigEntryReplica, "commit", autospec=True, side_effect=commit
        ) as rounds,
        mock.patch.object(secondary.context, "apply", wraps=secondary.context.apply) as applies,
    ):
        await _write(primary, gateway())
        for server in (primary, secondary):
            await _all_routes_have(server, routes, "Bound")
        await _write(primary, protocol("last"))
        await until(lambda: secondary.store.config_entries.find(c.SERVICE_DEFAULTS, "last"))
    print(f"[measured] {rounds.call_count} rounds for two writes and {routes + 2} derived ones")
    assert rounds.call_count < 10
    requests = (call.args[1] for call in applies.call_args_list)
    ops = [request.op for request in requests if isinstance(request, ConfigEntryRequest)]
    assert ops.count(c.UPSERT) == 2
    assert len(ops) == 2 + routes + 2


@pytest.mark.ci
async def test_a_refused_status_delays_no_other_and_is_retried(cluster: Cluster) -> None:
    server = cluster.first

    async def refuse_one(context: ServerContext, request: ConfigEntryRequest) -> object:
        if request.entry.name == "a":
            raise StateError("an old server cannot store it")
        return await commit_entry(context, request)

    with mock.patch.object(statuses, "commit_entry", refuse_one):
        await _write(server, http_route("a"))
        await _write(server, http_route("b"))
        await _all_routes_have(server, 1, "GatewayNotFound")
    await _all_routes_have(server, 2, "GatewayNotFound")


@pytest.mark.nightly
async def test_a_promotion_rewrites_nothing_and_both_leaders_continue(tmp_path: Path) -> None:
    async with federation(tmp_path) as sites:
        servers = list(sites.servers.values())
        for entry in (protocol("web"), gateway(), http_route("before")):
            await _write(servers[0], entry, MASTER)
        for server in servers:
            await _all_routes_have(server, 1, "Bound")
        before = [server.store.config_entries.find(c.HTTP_ROUTE, "before") for server in servers]
        await sites.promote("dc2")
        await sites.agree_on("dc2", "dc1", "dc2")
        await _write(servers[0], http_route("after"), MASTER)
        for server, route in zip(servers, before, strict=True):
            await _all_routes_have(server, 2, "Bound")
            assert server.store.config_entries.find(c.HTTP_ROUTE, "before") == route
        assert not sites.conflicts("dc1")
