"""Where snapshot requests go, and what is refused before anything is touched."""

import asyncio
import io
import tempfile
import threading
from collections.abc import AsyncIterator
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any, override

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.errors import (
    DomainError,
    NoLeaderError,
    NoPathToDatacenterError,
    PermissionDeniedError,
)
from proconsul.domain.kv import types as kv
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest
from proconsul.raft.node import RestoreUndecided
from proconsul.raft.snapshot_archive import ArchiveError, read_archive
from proconsul.raft.snapshots import SnapshotError
from proconsul.rpc.dialer import Destination, DialStage, HopError, Purpose
from proconsul.rpc.snapshot_stream import nothing
from proconsul.server.operator import snapshots
from proconsul.server.operator.snapshots import Snapshots
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory
from tests.support.every_field import leaves
from tests.support.later_rows import CERTIFICATE
from tests.support.server_support import running, server_config
from tests.support.waiting import until

S1 = Destination("dc1", "s1", ("10.0.0.1", 8300))
S2 = Destination("dc2", "s2", ("10.0.0.2", 8300))
S3 = Destination("dc2", "s3", ("10.0.0.3", 8300))


class _Server(ServerInMemory):
    """A follower that knows its leader and another datacenter. It is also its own routes."""

    def __init__(self) -> None:
        super().__init__()
        self.raft.is_leader = False
        self.known_leader: Destination | None = S1
        self.failed: list[Destination] = []
        self.authorizer: Any = AllowAll()

    def leader(self) -> Destination | None:
        return self.known_leader

    def servers(self, datacenter: str) -> list[Destination]:
        return [S2, S3] if datacenter == "dc2" else []

    def failed_server(self, to: Destination) -> None:
        self.failed.append(to)

    def resolve_token(self, _token: str) -> Any:
        return self.authorizer


class _Dialer:
    """Reaches nobody, and remembers whom it tried."""

    def __init__(self) -> None:
        self.tried: list[str] = []

    async def dial(self, to: Destination, purpose: Purpose, _deadline: float) -> Any:
        assert purpose is Purpose.RPC_SNAPSHOT
        self.tried.append(to.node)
        raise HopError(DialStage.DIAL, to.datacenter, "nobody there")


def _fails(
    request: SnapshotRequest, error: type[ProconsulError], server: _Server | None = None
) -> list[str]:
    dialer = _Dialer()
    server = server or _Server()
    endpoint = Snapshots(server, server.raft, server, dialer, None)  # type: ignore[arg-type]
    with pytest.raises(error):
        run_blocking(endpoint.snapshot(request, nothing()))
    return dialer.tried


def test_the_route_of_a_request() -> None:
    assert _fails(SnapshotRequest("dc1"), HopError) == ["s1"]
    assert _fails(SnapshotRequest(), HopError) == ["s1"]
    server = _Server()
    assert _fails(SnapshotRequest("dc2"), HopError, server) == ["s2", "s3"]
    assert server.failed == [S2, S3]
    assert _fails(SnapshotRequest("dc3"), NoPathToDatacenterError) == []
    server.known_leader = None
    assert _fails(SnapshotRequest("dc1"), NoLeaderError, server) == []


def test_a_server_that_rebuilds_its_state_passes_a_stale_save_to_the_leader() -> None:
    server = _Server()
    server.raft.is_rebuilding = True
    assert _fails(SnapshotRequest(allow_stale=True), HopError, server) == ["s1"]


def test_invalid_snapshot_requests_are_refused() -> None:
    server = _Server()
    stale = {"allow_stale": True}
    assert _fails(SnapshotRequest(op=SnapshotOp.RESTORE, **stale), DomainError, server) == []
    assert _fails(SnapshotRequest(op=7, **stale), DomainError, server) == []
    server.authorizer = SimpleNamespace(snapshot=lambda: False, denial=lambda error: error)
    assert _fails(SnapshotRequest(**stale), PermissionDeniedError, server) == []


async def _bytes(data: bytes) -> AsyncIterator[bytes]:
    yield data


def _write(key: str) -> kv.KVSRequest:
    return kv.KVSRequest(op=kv.KV_SET, dir_ent=kv.DirEntry.of(key, b"v"))


async def test_a_state_goes_out_and_comes_back() -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        await server.context.apply(MessageType.KVS, _write("kept"))
        response, archive = await server.snapshots.snapshot(SnapshotRequest("dc1"), nothing())
        data = b"".join([chunk async for chunk in archive])
        assert response.index == server.raft.applied_index
        assert response.known_leader
        await server.context.apply(MessageType.KVS, _write("goes"))
        restore = SnapshotRequest("dc1", op=SnapshotOp.RESTORE)
        for bad in (data[:-9], data[:100], b""):
            with pytest.raises(ArchiveError):
                await server.snapshots.snapshot(restore, _bytes(bad))
        assert server.store.kv.get("goes").value is not None
        before = server.raft.last_index
        await server.snapshots.snapshot(restore, _bytes(data))
        assert server.store.kv.get("kept").value is not None
        assert server.store.kv.get("goes").value is None
        assert server.raft.last_index > before
        # The leader's routines run anew on the restored state, and agents are told to compare.
        assert server.ready_for_consistent_reads
        await server.context.apply(MessageType.KVS, _write("after"))
        await until(lambda: server.store.catalog.node("s1").value is not None)


async def test_a_later_kind_is_hidden_from_consul_unless_the_operator_names_its_version() -> None:
    server = Server(server_config("s1"), Metrics())

    async def saved_kinds(**fields: Any) -> set[str]:
        _, archive = await server.snapshots.snapshot(SnapshotRequest(**fields), nothing())
        state = io.BytesIO()
        read_archive(io.BytesIO(b"".join([chunk async for chunk in archive])), state)
        return {leaf.path.partition(".")[0] for leaf in leaves(state.getvalue())}

    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        write = ConfigEntryRequest("upsert", "dc1", from_map(CERTIFICATE))
        await server.context.apply(MessageType.CONFIG_ENTRY, write)
        op = SnapshotOp.SAVE_FOR_CONSUL
        assert CERTIFICATE["Kind"] in await saved_kinds(op=op, for_consul="2.0.4")
        assert CERTIFICATE["Kind"] not in await saved_kinds(op=op, for_consul="1.16.4")
        assert CERTIFICATE["Kind"] not in await saved_kinds()
        with pytest.raises(ProconsulError, match="cannot be saved for Consul ''"):
            await saved_kinds(op=op)  # A server of Consul has passed it on without the version.


async def test_only_a_few_archives_are_held_concurrently(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_space(*_: Any) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(snapshots, "SAVE_WAIT_S", 0.05)
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        request = SnapshotRequest("dc1")
        held = [(await server.snapshots.snapshot(request, nothing()))[1] for _ in range(2)]
        with pytest.raises(DomainError, match="2 snapshots are being saved by this server"):
            await server.snapshots.snapshot(request, nothing())
        await held[0].aclose()  # unread
        await held[0].aclose()
        assert b"".join([chunk async for chunk in held[1]])
        with monkeypatch.context() as broken:
            broken.setattr("proconsul.server.operator.snapshots.write_archive", no_space)
            for _ in range(3):
                with pytest.raises(DomainError, match="failed to write snapshot file"):
                    await server.snapshots.snapshot(request, nothing())
        for response in [
            (await server.snapshots.snapshot(request, nothing()))[1] for _ in range(2)
        ]:
            await response.aclose()


async def _archive(server: Server) -> bytes:
    _, archive = await server.snapshots.snapshot(SnapshotRequest("dc1"), nothing())
    return b"".join([chunk async for chunk in archive])


RESTORE = SnapshotRequest("dc1", op=SnapshotOp.RESTORE)


async def test_a_caller_that_disconnects_during_a_restore_leaves_the_leader_intact() -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        data = await _archive(server)
        await server.context.apply(MessageType.KVS, _write("goes"))
        leader_routines = server.leadership.leader_routines
        reached = asyncio.Event()
        go = asyncio.Event()
        barrier = server.raft.barrier
        ready = []

        async def slow(deadline: float) -> None:
            if server.leadership.leader_routines is leader_routines:
                ready.append(server.ready_for_consistent_reads)
                reached.set()
                await go.wait()
            await barrier(deadline)

        server.raft.barrier = slow  # type: ignore[method-assign]
        restoring = asyncio.create_task(server.snapshots.snapshot(RESTORE, _bytes(data)))
        await reached.wait()
        restoring.cancel()
        with pytest.raises(asyncio.CancelledError):
            await restoring
        go.set()
        await until(
            lambda: (
                server.leadership.leader_routines is not leader_routines
                and server.ready_for_consistent_reads
            )
        )
        assert ready == [False]  # nobody reads what a quorum may not have
        assert server.store.kv.get("goes").value is None


@pytest.mark.parametrize("undecided", [True, False])
async def test_the_routines_begin_anew_unless_nothing_has_changed(undecided: bool) -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        data = await _archive(server)
        leader_routines = server.leadership.leader_routines

        async def fails(*_: object) -> None:
            assert not server.ready_for_consistent_reads
            raise (RestoreUndecided if undecided else SnapshotError)("the reason")

        server.raft.restore = fails  # type: ignore[method-assign,assignment]
        with pytest.raises(DomainError, match="restoring snapshot: the reason"):
            await server.snapshots.snapshot(RESTORE, _bytes(data))
        assert server.ready_for_consistent_reads
        assert (server.leadership.leader_routines is not leader_routines) is undecided


async def test_routines_that_end_late_are_taken_up_all_the_same() -> None:
    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        leader_routines = server.leadership.leader_routines
        go = asyncio.Event()

        async def stubborn() -> None:
            try:
                await asyncio.sleep(60)
            finally:
                await go.wait()

        assert server.leadership._task is not None
        server.leadership._task.cancel()
        server.leadership._task = server._scope.spawn("stubborn", stubborn())
        await asyncio.sleep(0)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await server.leadership.reassert()
        assert server.leadership.leader_routines is not leader_routines
        await until(lambda: server.ready_for_consistent_reads)
        go.set()


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_temporary_files_are_closed_and_never_by_the_loop(
    is_damaged: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The system frees the blocks of such a file while it is closed."""
    closers: dict[io.BytesIO, threading.Thread | None] = {}

    class Noting(io.BytesIO):
        def __init__(self, *_size: object, **_options: object) -> None:
            closers[self] = None

        @override
        def close(self) -> None:
            closers[self] = closers[self] or threading.current_thread()

    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        monkeypatch.setattr(tempfile, "TemporaryFile", Noting)
        monkeypatch.setattr(tempfile, "SpooledTemporaryFile", Noting)
        _, response = await server.snapshots.snapshot(SnapshotRequest(), nothing())
        data = b"".join([chunk async for chunk in response])
        with pytest.raises(ArchiveError) if is_damaged else nullcontext():
            await server.snapshots.snapshot(RESTORE, _bytes(data[:100] if is_damaged else data))
        await until(lambda: all(closers.values()))
    assert len(closers) == 3
    assert threading.current_thread() not in closers.values()
