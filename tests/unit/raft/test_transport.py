"""Raft's transport where the way to a server loses packets."""

import asyncio
import tracemalloc
from types import SimpleNamespace
from typing import cast, override
from unittest.mock import Mock
lazy from collections.abc import AsyncIterator

import pytest

from proconsul.domain.operator.lineage import Lineage
from proconsul.net.buffer import StreamError
from proconsul.net.stream import Holder, PeerInfo, PushStream
from proconsul.raft import pipeline, transport
from proconsul.raft.connection import PENDING_RESPONSES_MAX, RaftConnection
from proconsul.raft.engine import Engine, Hooks
from proconsul.raft.store import RaftStore
from proconsul.raft.transport import Transport
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.loops import EventLoop
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import RemoteError, WireError
from proconsul.wire.raft import (
    _CONFIGURATION_BYTES_MAX,
    ENTRIES_MAX,
    AppendEntriesRequest,
    AppendEntriesResponse,
    Entry,
    InstallSnapshotRequest,
    LogType,
    RaftRequest,
    RaftResponse,
    RequestPreVoteRequest,
    RequestPreVoteResponse,
    RequestVoteRequest,
    RequestVoteResponse,
    RpcType,
    decode_request,
    encode_request,
)
from tests.support.memory_stream import MemoryStream, memory_pair
from tests.support.scheduling import use_clock
from tests.support.waiting import until
from tests.unit.raft.raft_support import soon
lazy from proconsul.raft.applier import Applier
lazy from proconsul.raft.core.machine import Raft


class _Handler:
    """Responds until it is silenced."""

    def __init__(self) -> None:
        self.silent = False

    def handle(self, request: RaftRequest) -> asyncio.Future[tuple[RaftResponse | None, str]]:
        future: asyncio.Future[tuple[RaftResponse | None, str]]
        future = asyncio.get_running_loop().create_future()
        if not self.silent:
            future.set_result((AppendEntriesResponse(1, 0, success=True), ""))
        return future

    async def install(self, request: object, chunks: object) -> tuple[RaftResponse | None, str]:
        raise NotImplementedError

    def connection_lost(self, leader: str) -> None:
        """Of no interest."""


async def test_a_call_that_times_out_takes_no_old_connection_next_time() -> None:
    handler = _Handler()
    serving = []
    server = Transport(_nowhere)
    dialled = 0

    async def dial(_id: str | None, _address: str, _deadline: float) -> PushStream:
        nonlocal dialled
        dialled += 1
        ours, theirs = memory_pair()
        serving.append(asyncio.create_task(server.serve(theirs, handler)))
        return ours

    client = Transport(dial)
    heartbeat = AppendEntriesRequest(1, b"a:1")
    both = [client.call("b", "b:1", heartbeat, 5.0) for _ in range(2)]
    await asyncio.gather(*both)
    assert dialled == 2  # both are kept
    handler.silent = True
    started = asyncio.get_running_loop().time()
    with pytest.raises(TimeoutError):
        await client.call("b", "b:1", heartbeat, 0.05)
    assert asyncio.get_running_loop().time() - started < 5
    handler.silent = False
    assert await client.call("b", "b:1", heartbeat, 5.0) is not None
    assert dialled == 3
    await client.aclose()
    async with asyncio.timeout_at(soon()):
        await asyncio.gather(*serving)


async def test_a_leader_that_takes_no_response_is_reported_too() -> None:
    class Deaf(MemoryStream):
        @override
        async def write(self, data: bytes) -> None:
            raise StreamError("connection reset by peer")

    class Handler(_Handler):
        lost = ""

        @override
        def connection_lost(self, leader: str) -> None:
            self.lost = leader

    leader, _ = memory_pair()
    stream = Deaf(PeerInfo(("192.0.2.1", 99)))
    handler = Handler()
    leader.join(stream)
    leader.write_nowait(encode_request(AppendEntriesRequest(1, b"a:1")))
    async with asyncio.timeout_at(soon()):
        await Transport(_nowhere).serve(stream, handler)
    assert handler.lost == "a:1"


async def test_a_second_leader_that_is_lost_is_requested_beside_the_first() -> None:
    requests: list[str] = []

    async def refuses(address: str) -> bool:
        requests.append(address)
        await asyncio.sleep(3600)
        return False

    core = SimpleNamespace(state=SimpleNamespace(leader=("a", "a:1")))
    async with TaskScope("test") as scope:
        engine = Engine(
            scope,
            cast("Transport", SimpleNamespace(refuses=refuses)),
            cast("RaftStore", None),
            cast("Applier", None),
            Hooks(),
            Metrics(),
            EventLoop(),
        )
        engine.core = cast("Raft", core)
        engine.connection_lost("a:1")
        engine.connection_lost("a:1")
        await until(lambda: requests)
        core.state.leader = ("b", "b:1")
        engine.connection_lost("b:1")
        await until(lambda: "b:1" in requests)
        await scope.aclose()
    assert requests == ["a:1", "b:1"]
    await engine.disk.drain()


class _Voter(_Handler):
    """A server of which only the votes matter."""

    @override
    def handle(self, request: RaftRequest) -> asyncio.Future[tuple[RaftResponse | None, str]]:
        future: asyncio.Future[tuple[RaftResponse | None, str]]
        future = asyncio.get_running_loop().create_future()
        if isinstance(request, RequestPreVoteRequest):
            future.set_result((RequestPreVoteResponse(request.term, granted=True), ""))
        else:
            assert isinstance(request, RequestVoteRequest)
            assert request.term == 0, "only this term deposes nobody"
            future.set_result((RequestVoteResponse(4, granted=False), ""))
        return future


async def test_a_server_without_pre_votes_is_found_out_once_until_it_restarts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    request = RequestPreVoteRequest(5, b"a:1", b"a", 1, 1)
    unaware = [True]

    def decode(kind: int, value: object) -> RaftRequest:
        if kind == RpcType.REQUEST_PRE_VOTE and unaware[0]:
            raise WireError(f"unknown rpc type {kind}")
        return decode_request(kind, value)

    monkeypatch.setattr("proconsul.raft.connection.decode_request", decode)
    server = Transport(_nowhere)
    handler = _Voter()
    serving = []
    streams: list[PushStream] = []

    async def dial(_id: str | None, _address: str, _deadline: float) -> PushStream:
        ours, theirs = memory_pair()
        streams.append(theirs)
        serving.append(asyncio.create_task(server.serve(theirs, handler)))
        return ours

    client = Transport(dial)
    for _ in range(3):
        response = await client.call("b", "b:1", request, 5.0)
        assert response == RequestVoteResponse(4, granted=False)
    assert len(streams) == 2, "one that was closed on it, one that is kept"
    unaware[0] = False
    streams[-1].abort()
    response = await client.call("b", "b:1", request, 5.0)
    assert response == RequestPreVoteResponse(5, granted=True)
    await client.aclose()
    async with asyncio.timeout_at(soon()):
        await asyncio.gather(*serving)


async def _nowhere(_id: str | None, _address: str, _deadline: float) -> MemoryStream:
    raise AssertionError("a server that only serves dials nobody")


async def test_a_leader_that_vanishes_while_it_sends_a_snapshot_is_not_waited_for() -> None:
    class Handler(_Handler):
        error = ""

        @override
        async def install(self, request: object, chunks: object) -> tuple[RaftResponse | None, str]:
            with pytest.raises(StreamError) as caught:
                async for _ in cast("AsyncIterator[bytes]", chunks):
                    pass
            self.error = str(caught.value)
            return None, self.error

    leader, stream = memory_pair()
    handler = Handler()
    await leader.write(encode_request(_snapshot(100)) + b"x" * 50)
    async with asyncio.timeout_at(soon()):
        await Transport(_nowhere, timeout_s=0.05).serve(stream, handler)
    assert handler.error == "no more of the snapshot came for 0.05 s"


async def test_the_unread_rest_of_a_snapshot_is_not_parsed_as_a_request() -> None:
    class Handler(_Handler):
        @override
        async def install(self, request: object, chunks: object) -> tuple[RaftResponse | None, str]:
            async for _ in cast("AsyncIterator[bytes]", chunks):
                break
            return None, "the disk is full"

    leader, stream = memory_pair()
    serving = asyncio.create_task(Transport(_nowhere).serve(stream, Handler()))
    heartbeat = AppendEntriesRequest(1, b"a:1")
    snapshot = _snapshot(2 << 20)
    connection = RaftConnection(leader)
    await leader.write(encode_request(snapshot))
    for _ in range(2):
        await leader.write(b"x" * (1 << 20))
    await leader.write(encode_request(heartbeat))
    async with asyncio.timeout_at(soon()):
        with pytest.raises(RemoteError, match="the disk is full"):
            await connection.read_response(snapshot)
        assert await connection.read_response(heartbeat) is not None
        leader.abort()
        await serving


def _snapshot(size: int) -> InstallSnapshotRequest:
    return InstallSnapshotRequest(1, b"a:1", 6, 1, b"", 1, size, b"")


async def test_a_request_that_does_not_end_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "REQUEST_S", 0.05)
    ours, theirs = memory_pair()
    serving = asyncio.create_task(Transport(_nowhere).serve(theirs, _Handler()))
    await ours.write(encode_request(AppendEntriesRequest(1, b"a:1"))[:-1])
    async with asyncio.timeout(30):
        await serving


async def test_entries_leave_in_the_same_step_and_once_encoded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """For a single writer, every additional loop iteration adds latency."""
    encoded: list[RaftRequest] = []

    def encode(request: RaftRequest, lineage: bytes) -> bytes:
        encoded.append(request)
        return encode_request(request, lineage)

    monkeypatch.setattr(pipeline, "encode_request", encode)
    far: dict[str, MemoryStream] = {}

    async def dial(_id: str | None, address: str, _deadline: float) -> PushStream:
        ours, far[address] = memory_pair()
        return ours

    leader = Transport(dial)
    responses = []
    async with TaskScope("test") as scope:
        for number in (1, 2):
            request = AppendEntriesRequest(1, b"a:1", number)
            for name in "bc":
                leader.append(scope, name, f"{name}:1", request, responses.append)
            if number == 1:  # these wait for their connections
                await until(lambda: len(far) == 2 and all(s.backlog() for s in far.values()))
                for stream in far.values():
                    await stream.read()
        assert encoded == [AppendEntriesRequest(1, b"a:1", number) for number in (1, 2)]
        for stream in far.values():
            assert stream.backlog() == len(encode_request(request))
            stream.abort()
        await until(lambda: responses == [None] * 4)
        await scope.aclose()


async def test_unfinished_requests_are_limited_over_all_connections() -> None:
    begun = b"\x81\xa7Entries\xdc\x04\x00" + (b"\x81\xa4Data\xda\xff\xff" + bytes(0xFFFF)) * 28
    server = Transport(_nowhere)
    handler = _Handler()
    server._inbound = unfinished = ByteBudget[Holder](9 << 19)
    use_clock(float)
    pairs = [memory_pair() for _ in range(5)]
    serving = [asyncio.create_task(server.serve(theirs, handler)) for _, theirs in pairs]
    for ours, _ in pairs:
        ours.write_nowait(b"\x00" + begun)
    await until(lambda: sum(task.done() for task in serving) == 3)
    await server.aclose()
    await asyncio.gather(*serving)
    assert unfinished.total == 0


@pytest.mark.ci
async def test_a_heartbeat_does_not_wait_behind_floods_of_requests_on_other_connections() -> None:
    entries = tuple(Entry(index, 0, LogType.COMMAND, b"x", b"") for index in range(ENTRIES_MAX))
    flood = encode_request(AppendEntriesRequest(0, b"x:1", entries=entries)) * 4
    terms: list[int] = []

    class Handler(_Handler):
        @override
        def handle(self, request: RaftRequest) -> asyncio.Future[tuple[RaftResponse | None, str]]:
            assert isinstance(request, AppendEntriesRequest)
            terms.append(request.term)
            return super().handle(request)

    server = Transport(_nowhere)
    pairs = [memory_pair() for _ in range(31)]
    for ours, _ in pairs[:-1]:
        ours.write_nowait(flood)
    pairs[-1][0].write_nowait(encode_request(AppendEntriesRequest(7, b"a:1")))
    serving = [asyncio.create_task(server.serve(theirs, Handler())) for _, theirs in pairs]
    await until(lambda: len(terms) == 121)
    await server.aclose()
    await asyncio.gather(*serving)
    assert terms.index(7) < 20


async def test_no_more_requests_are_handled_once_a_response_cannot_be_written() -> None:
    class Gone(MemoryStream):
        @override
        def write_nowait(self, data: bytes) -> None:
            raise StreamError("stream is closed")

    stream = Gone(PeerInfo(("192.0.2.1", 1)))
    handler = Mock(wraps=_Handler())
    stream._buffer.feed(encode_request(AppendEntriesRequest(1, b"a:1")) * 100)
    await Transport(_nowhere).serve(stream, handler)
    assert int(handler.handle.call_count) == 2


async def test_the_largest_configuration_can_be_received_together_with_its_snapshot() -> None:
    configuration = bytes(_CONFIGURATION_BYTES_MAX)
    request = InstallSnapshotRequest(1, b"a:1", 9, 1, configuration, 1, size=1 << 20)
    leader, stream = memory_pair()
    sending = asyncio.create_task(leader.write(encode_request(request) + bytes(1 << 20)))
    try:
        received = await RaftConnection(stream).request(60)
    finally:
        sending.cancel()
    assert received == request


@pytest.mark.parametrize("size", [1, 7, 40, 1000])
async def test_repeated_requests_are_read_correctly_however_they_are_cut(size: int) -> None:
    first = AppendEntriesRequest(1, b"a:1")
    second = AppendEntriesRequest(2, b"a:1")
    bursts = [[first], [first], [first, second], [first, second], [second], [second], [first]]
    leader, stream = memory_pair()
    connection = RaftConnection(stream)
    for burst in bursts:
        data = b"".join(map(encode_request, burst))

        async def send(data: bytes = data) -> None:
            for at in range(0, len(data), size):
                await leader.write(data[at : at + size])
                await asyncio.sleep(0)

        sending = asyncio.create_task(send())
        assert [await connection.request(60) for _ in burst] == burst
        await sending


async def test_short_requests_are_served_synchronously_but_only_so_many_may_wait() -> None:
    request = encode_request(
        AppendEntriesRequest(1, b"a:1", entries=(Entry(1, 1, LogType.COMMAND, b"x"),))
    )
    (leader, stream) = memory_pair()
    handler = _Handler()
    counted = Mock(wraps=handler)
    serving = asyncio.create_task(Transport(_nowhere).serve(stream, counted))
    await leader.write(request)  # The first one has to pass the gate.
    await leader.read()
    counted.reset_mock()
    leader.write_nowait(request)
    assert leader.backlog() > 0
    handler.silent = True
    for _ in range(2 * PENDING_RESPONSES_MAX):
        leader.write_nowait(request)
        await asyncio.sleep(0)
    assert counted.handle.call_count == 2 + PENDING_RESPONSES_MAX
    serving.cancel()


@pytest.mark.parametrize(
    ("tag", "is_handled"),
    [
        (b"c/1/h", True),
        (b"/1/h", True),
        (b"", True),
        (b"other/1/h", False),
        (b"c/2/h", False),
        (b"/0/", False),
    ],
)
async def test_requests_wait_for_the_gate_and_need_its_lineage(
    tag: bytes, is_handled: bool
) -> None:
    (leader, stream) = memory_pair()
    transport = Transport(_nowhere)
    handler = Mock(wraps=_Handler())
    lineage = Lineage("c", 1, "h")
    transport.gate.change(lineage, is_open=False)
    serving = asyncio.create_task(transport.serve(stream, handler))
    await leader.write(encode_request(AppendEntriesRequest(1, b"a:1"), tag))
    await asyncio.sleep(0.01)
    assert not handler.handle.called
    transport.gate.change(lineage, is_open=True)
    await until(lambda: serving.done() or leader.backlog() > 0)
    assert handler.handle.called == is_handled
    serving.cancel()


async def test_an_idle_connection_does_not_keep_its_last_request() -> None:
    entry = Entry(1, 1, LogType.COMMAND, bytes(4 << 20))
    data = encode_request(AppendEntriesRequest(1, b"a:1", entries=(entry,)))
    tracemalloc.start()
    try:
        leader, stream = memory_pair()
        serving = asyncio.create_task(Transport(_nowhere).serve(stream, _Handler()))
        for at in range(0, len(data), 1 << 16):
            await leader.write(data[at : at + (1 << 16)])
        await leader.read()
        kept_bytes, _ = tracemalloc.get_traced_memory()
        serving.cancel()
        assert kept_bytes < 2 << 20
    finally:
        tracemalloc.stop()
