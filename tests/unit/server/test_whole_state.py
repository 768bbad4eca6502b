"""A server that starts again responds from its whole state, or not yet: watchers take less for deletions."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.domain.kv import types as kv
from proconsul.rpc import methods
from proconsul.server.fsm import RaftFsm
from proconsul.server.health.readiness import Readiness
from proconsul.settings.raft import RaftSection
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.server_support import running, server_config
from tests.support.waiting import until

KEYS = 300


async def _listed(server: Server, *, stale: bool) -> tuple[int, int] | None:
    """(how many keys, the index), or None if there is no response yet."""
    try:
        found = await server.call(
            methods.KVS_LIST, kv.KeyRequest(datacenter="dc1", allow_stale=stale)
        )
    except ProconsulError, TimeoutError:
        return None
    return len(found.entries or ()), found.index


def _applied_slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a start show what large logs show: entries that come one after the other."""
    apply = RaftFsm.apply
    clock = asyncio.get_running_loop().time

    def slow(self: RaftFsm, *arguments: Any) -> object:
        until_s = clock() + 0.001
        while clock() < until_s:
            pass
        return apply(self, *arguments)

    monkeypatch.setattr(RaftFsm, "apply", slow)


async def _fill(server: Server) -> None:
    for number in range(KEYS):
        entry = kv.DirEntry(key=f"k{number}")
        await server.call(
            methods.KVS_APPLY, kv.KVSRequest(datacenter="dc1", op=kv.KV_SET, dir_ent=entry)
        )


async def _first_responses(server: Server) -> list[tuple[int, int]]:
    """What is answered from the first moment on, to those who want the leader and to others."""
    found: list[tuple[int, int]] = []
    async with asyncio.timeout(20):
        while len(found) < 6:
            responses = await asyncio.gather(
                *(_listed(server, stale=stale) for stale in (False, True))
            )
            found += [response for response in responses if response is not None]
            await asyncio.sleep(0)
    return found


async def test_a_server_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = server_config("s1", tmp_path, bootstrap=True)
    first = Server(config, Metrics())
    async with running(first):
        await until(lambda: first.ready_for_consistent_reads)
        await _fill(first)
        before = await _listed(first, stale=False)
    assert before is not None
    _applied_slowly(monkeypatch)
    again = Server(config, Metrics())
    async with running(again):
        for keys, index in await _first_responses(again):
            assert keys == KEYS
            assert index >= before[1]


async def test_a_follower(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    long_timeouts = RaftSection(1.0, 1.0, 1.0)  # a busy machine must not cost leadership
    leader = Server(server_config("s1", bootstrap=True, raft=long_timeouts), Metrics())
    config = server_config("s2", tmp_path, raft=long_timeouts)
    follower = Server(config, Metrics())
    async with running(leader):
        await until(lambda: leader.ready_for_consistent_reads)
        async with running(follower):
            host, port = leader.lan.local().address
            await follower.lan.join([f"{host}:{port}"])
            await until(lambda: leader.raft.last_index == follower.raft.applied_index > 0)
            await _fill(leader)
        _applied_slowly(monkeypatch)
        again = Server(config, Metrics())
        async with running(again):
            await again.lan.join([f"{host}:{port}"])
            assert {keys for keys, _ in await _first_responses(again)} == {KEYS}


def test_a_new_leader_serves_no_stale_reads_before_it_has_applied_its_log() -> None:
    raft = SimpleNamespace(is_leader=True, is_rebuilding=False, leader_commit=3, applied_index=3)
    readiness = Readiness(raft, lambda: None)
    readiness.leader_appeared()
    assert not readiness.has_caught_up()
    readiness.became_whole()
    assert readiness.has_caught_up()
