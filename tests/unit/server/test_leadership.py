"""How a server takes up leadership, hands it over, and lets go of it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from proconsul.app.server import Server
from proconsul.cluster import pools
from proconsul.domain import errors
from proconsul.domain.kv import types as kv
from proconsul.raft.core.types import RaftError
from proconsul.rpc import methods
from proconsul.server.leadership import leader as leader_module
from proconsul.server.lifecycle import departure
from proconsul.server.subsystem import Subsystem
from proconsul.settings.raft import RaftSection
from proconsul.telemetry.metrics import Metrics
from tests.support.configs import changed
from tests.support.server_support import running, server_config
from tests.support.waiting import until

ELECTION_S = 10.0
"""Longer than any hand-over: what takes less did not wait for an election."""


@pytest.fixture(autouse=True)
def _quick_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pools, "LEAVE_PROPAGATE_S", 0.2)


@asynccontextmanager
async def _three_servers(
    tmp_path: Path, hold_s: float = 30.0, election_s: float = ELECTION_S
) -> AsyncIterator[tuple[Server, list[Server]]]:
    """Yields the leader and the others. Elections are as slow as `election_s`, except the first."""
    slow = RaftSection(election_s, election_s, election_s)
    servers = []
    for name in ("s1", "s2", "s3"):
        config = server_config(
            name, tmp_path / name, bootstrap_expect=3, raft=slow, rpc_hold_timeout_s=hold_s
        )
        servers.append(Server(config, Metrics()))
    async with asyncio.timeout(60), running(*servers):
        await until(lambda: any(s.ready_for_consistent_reads for s in servers), timeout_s=45.0)
        servers.sort(key=lambda server: not server.is_leader)
        await until(lambda: all(s.raft.leader for s in servers))
        yield servers[0], servers[1:]


def _put(key: str) -> kv.KVSRequest:
    entry = kv.DirEntry.of(key, b"v")
    return kv.KVSRequest(datacenter="dc1", op=kv.KV_SET, dir_ent=entry)


async def _writing(server: Server, stop: asyncio.Event) -> float:
    """Write until told to stop; the longest time one write took. None may be refused."""
    clock = asyncio.get_running_loop().time
    longest = 0.0
    number = 0
    unknown = 0
    while not stop.is_set():
        started = clock()
        number = number + 1
        try:
            await server.call(methods.KVS_APPLY, _put(f"w{number}"))
        except errors.OutcomeUnknownError:
            unknown += 1
            assert unknown <= 1, "more than what was in flight when the connection ended"
        longest = max(longest, clock() - started)
    return longest


@pytest.mark.ci
@pytest.mark.parametrize("how", ["leave", "aclose"])
async def test_a_leader_that_stops_hands_over_first(tmp_path: Path, how: str) -> None:
    async with _three_servers(tmp_path) as (leader, others):
        stop = asyncio.Event()
        writer = asyncio.create_task(_writing(others[0], stop))
        await asyncio.sleep(0.05)
        await getattr(leader, how)()
        await until(lambda: any(server.is_leader for server in others))
        stop.set()
        assert await writer < ELECTION_S
        if how == "leave":
            me = leader.config.identity.node_id
            new = next(server for server in others if server.is_leader)
            assert me not in {s.id for s in new.raft.configuration()[0].servers}


@pytest.mark.ci
async def test_a_leader_hands_over_no_more_than_its_routines(tmp_path: Path) -> None:
    """What is asked of the old leader meanwhile is passed on to the new one."""
    async with _three_servers(tmp_path) as (leader, others):
        lost: list[bool] = []
        leader_routines = leader.leadership.leader_routines
        assert leader_routines is not None
        task = leader.leadership._task
        assert task is not None
        was = leader._events.leadership_changed

        def changed(is_leader: bool) -> None:
            was(is_leader)
            lost.append(leader.ready_for_consistent_reads)

        leader.raft._on_leadership = changed
        reads = kv.KeyRequest(datacenter="dc1", key="a", require_consistent=True)
        await leader.call(methods.KVS_APPLY, _put("a"))
        loop = asyncio.get_running_loop()
        await leader.raft.leadership_transfer(loop.time() + 10)
        assert lost == [False], "ready for consistent reads although leadership is gone"
        assert (await leader.call(methods.KVS_GET, reads)).entries[0].key == "a"
        await leader.call(methods.KVS_APPLY, _put("b"))
        await asyncio.wait([task])
        leader_routines.establish(established=True)
        assert not leader.ready_for_consistent_reads, "duties of a past term made it ready"
        await until(lambda: any(server.is_leader for server in others))


@pytest.mark.ci
async def test_a_server_that_cannot_establish_leadership_gives_it_to_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leader_module, "RETRY_S", 0.01)
    async with _three_servers(tmp_path) as (leader, others):

        async def refuse() -> None:
            raise RaftError("no")

        others[0].subsystems.append(Subsystem([], prepare=refuse))
        loop = asyncio.get_running_loop()
        await leader.raft.leadership_transfer(loop.time() + 10, others[0].config.identity.node_id)
        able = [leader, others[1]]
        await until(lambda: any(s.is_leader and s.ready_for_consistent_reads for s in able))
        assert not others[0].is_leader


async def test_without_others_nothing_is_handed_over(tmp_path: Path) -> None:
    config = server_config("s1", tmp_path, bootstrap=True)
    server = Server(changed(config, leave_drain_time_s=0.0), Metrics())
    async with asyncio.timeout(20), running(server):
        await until(lambda: server.ready_for_consistent_reads)
        await server.leave()
        assert server.is_leader


@pytest.mark.ci
async def test_servers_that_all_leave_do_not_wait_to_be_removed(tmp_path: Path) -> None:
    async with _three_servers(tmp_path, election_s=2.0) as (leader, others):
        leaving = asyncio.gather(*(server.leave() for server in (leader, *others)))
        await asyncio.wait_for(leaving, departure.LEAVE_REMOVED_S)
