"""No path returns a consistent read unless a quorum has confirmed the leader after the request arrived.

The server in these tests still believes that it leads, like one that has just been cut off.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import product
from unittest.mock import AsyncMock

import pytest

from proconsul.agent.agent import Agent
from proconsul.agent.call_limit import CallLimit
from proconsul.agent.tokens import AgentTokens
from proconsul.app import build
from proconsul.app.http import HttpInterface
from proconsul.app.server import Server
from proconsul.app.server_core import ServerCore
from proconsul.config.load import load_config
from proconsul.dev.ports import free_port
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.operator.types import SnapshotRequest
from proconsul.raft.core.machine import Raft
from proconsul.raft.core.types import NotLeader, Verified
from proconsul.raft.errors import ApplyTimeout
from proconsul.rpc.methods import CATALOG_BRANCH_LOOKUP, IN_A_BRANCH, METHODS
from proconsul.rpc.table import Call
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import host_port
from tests.support.promotion_support import MASTER
from tests.support.server_support import LOOPBACK, client, client_config, server_config
from tests.support.single_server import call, error_of, leading_server
from tests.support.waiting import until

type Get = Callable[[str], Awaitable[int]]

UNVERIFIED = {
    "ACL.PolicyResolve",
    "ACL.RoleResolve",
    "ACL.GetPolicy",
    "Internal.Links",
    "PreparedQuery.Subsets",
    "Subscription.Poll",
}
"""Only agents call these, and never with the mode `consistent`."""
READS = [
    name
    for name, method in METHODS.items()
    if method.is_read and hasattr(method.response, "known_leader") and name not in UNVERIFIED
]
PATHS = ("kv/a?", "kv/?keys&", "health/service/web?", "catalog/service/web?", "session/list?")
REPEATS = 4
"""Enough equal requests for every cache on the path to store the response and to use it."""


def _refuse(raft: Raft, token: object, _now: float) -> None:
    raft.state.out.events.append(Verified(token, ok=False))


def _as_branch(handler: Callable[..., object], request: object, call: Call) -> object:
    return handler(request, Call(call.authorizer, call.source, "shop7"))


def _time_out(_raft: Raft, _token: object, _now: float) -> None:
    raise ApplyTimeout("leader verification")


@pytest.mark.parametrize("failure", [_refuse, _time_out])
async def test_every_consistent_rpc_fails_with_the_quorum_check(
    monkeypatch: pytest.MonkeyPatch, failure: Callable[..., None]
) -> None:
    async with leading_server() as server:
        for method in (CATALOG_BRANCH_LOOKUP, *IN_A_BRANCH.values()):
            endpoint = server.forwarder._table[method]
            endpoint.handler = partial(_as_branch, endpoint.handler)
        for name in READS:
            assert "leader" not in await error_of(server, name, require_consistent=True), name
        monkeypatch.setattr(Raft, "verify", failure)
        for name in READS:
            assert "leader" not in await error_of(server, name), name
            for blocking in ({}, {"min_query_index": 1, "max_query_time_ns": 1}):
                error = await error_of(server, name, require_consistent=True, **blocking)
                assert "leader" in error, (name, blocking)


async def test_decisions_that_bypass_the_log_always_need_the_quorum(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with leading_server() as server:
        await call(server, "ConfigEntry.Apply")  # so that the next one changes nothing
        monkeypatch.setattr(Raft, "verify", _refuse)
        for name in (
            "ConfigEntry.Apply", "Txn.Apply", "ACL.BootstrapTokens", "Federation.Promote",
            "Federation.Remove", "Federation.Primary", "Federation.Conflicts",
        ):  # fmt: skip
            assert "leader" in await error_of(server, name), name
        with pytest.raises(NotLeader):
            await server.snapshots.snapshot(SnapshotRequest(token=MASTER), asyncio.StreamReader())


@asynccontextmanager
async def _http_api(role: str) -> AsyncIterator[tuple[Server, Get]]:
    """Yields a leader, and a function that returns the status of a GET to it or to its client."""
    port = free_port()
    is_server = role == "server"
    leader = ServerCore(server_config("s1", rpc_hold_timeout_s=0), Metrics(), CallLimit(Metrics()))
    cores = (
        {"s1": leader} if is_server else {"s1": leader, "c1": client("c1", rpc_hold_timeout_s=0)}
    )

    async def get(path: str) -> int:
        reader, writer = await asyncio.open_connection(LOOPBACK, port)
        writer.write(f"GET /v1/{path} HTTP/1.1\r\nHost: a\r\n\r\n".encode())
        status = await reader.readline()
        writer.close()
        return int(status.split()[1])

    async with AsyncExitStack() as stack:
        for name, core in cores.items():
            settings = client_config(name, server=core is leader, advertise=LOOPBACK)
            agent = Agent(settings, Metrics(), core, AgentTokens(), None)
            stack.push_async_callback(agent.aclose)
            await agent.start([], [])
        await until(lambda: leader.server.ready_for_consistent_reads)
        await agent.core.lan.join([host_port(leader.lan.local().address)])
        await call(leader.server, "KVS.Apply", op="set", dir_ent=DirEntry.of("a"))
        config, _ = load_config(["-dev", f"-http-port={port}"])
        http = HttpInterface(
            agent, build.runtime_config(config, agent.tokens), None, TaskScope("http")
        )
        stack.push_async_callback(http.aclose)
        await http.start()
        yield leader.server, get


@pytest.mark.parametrize("role", ["server", "client"])
async def test_no_cache_confirms_a_consistent_read_without_the_quorum(role: str) -> None:
    async with _http_api(role) as (_, get):
        for path, failure in product(PATHS, (_refuse, _time_out)):
            for mode in ["", "stale", "consistent"] * REPEATS:
                assert await get(path + mode) == 200
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(Raft, "verify", failure)
                statuses = await asyncio.gather(*(get(path + "consistent") for _ in range(3)))
                assert statuses == [500] * 3, path
                assert await get(path) == 200


@pytest.mark.parametrize("role", ["server", "client"])
async def test_a_consistent_read_of_a_changed_key_asks_the_quorum_once(
    monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    async with _http_api(role) as (server, get):
        for _ in range(REPEATS):
            assert await get("kv/a?consistent") == 200
        await call(server, "KVS.Apply", op="set", dir_ent=DirEntry.of("a", b"new"))
        verify = AsyncMock(wraps=server.raft.verify_leader)
        monkeypatch.setattr(server.raft, "verify_leader", verify)
        assert await get("kv/a?consistent") == 200
        assert verify.await_count == 1


@pytest.mark.parametrize("role", ["server", "client"])
async def test_a_quorum_check_does_not_confirm_reads_that_arrive_after_it(
    monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    async with _http_api(role) as (server, get):
        for _ in range(REPEATS):
            assert await get("kv/a?consistent") == 200
        verify = server.raft.verify_leader
        confirmed = asyncio.Event()
        delivered = asyncio.Event()

        async def verify_slowly(deadline: float) -> None:
            await verify(deadline)
            confirmed.set()
            await delivered.wait()

        monkeypatch.setattr(server.raft, "verify_leader", verify_slowly)
        early = asyncio.ensure_future(get("kv/a?consistent"))
        await confirmed.wait()
        monkeypatch.setattr(Raft, "verify", _refuse)
        late = asyncio.ensure_future(get("kv/a?consistent"))
        for _ in range(REPEATS):  # these round trips let the late read reach the server
            await get("kv/a")
        delivered.set()
        assert (await early, await late) == (200, 500)
