"""Floods and stalled readers neither end a working session, nor grow the entrance's memory without bound."""

import asyncio
import gc
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import asyncssh
import pytest

from proconsul.domain.diagnosis.connections import ConnectionOutcome
from proconsul.mesh.entrance.capacity import FairCapacity
from proconsul.mesh.entrance.limits import EntranceLimits
from proconsul.mesh.entrance.lobby import CHUNK_BYTES, Lobby, Newcomer, source_of
from proconsul.mesh.entrance.ssh_library import WINDOW_BYTES, KeyOnlyConnection
from tests.unit.mesh.entrance.entrance_support import Rig, entrance, is_echoed, new_key, until

CHUNK = bytes(1 << 16)
MIB = 1 << 20


async def _is_closed(reader: asyncio.StreamReader) -> bool:
    with suppress(ConnectionError):
        await reader.read()
    return True


def test_the_owner_with_the_most_loses_its_oldest_and_a_favoured_one_loses_last() -> None:
    capacity = FairCapacity[str, int](3, lambda owner: owner == "known")
    added = [("known", 0), ("flood", 1), ("flood", 2), ("a", 3), ("b", 4)]
    assert [capacity.add(*each) for each in added] == [None, None, None, 1, 2]
    assert list(capacity) == [0, 3, 4]


def test_the_addresses_of_one_ipv6_subscriber_are_one_source() -> None:
    assert source_of("2001:db8::1") == source_of("2001:db8::ffff:0:0:2%eth0")
    assert source_of("2001:db8::1") != source_of("2001:db8:0:1::1")
    assert source_of("192.0.2.1") != source_of("192.0.2.2")


async def test_sources_take_turns_and_other_work_runs_between_any_two() -> None:
    events = []

    class Wire(asyncio.Transport):
        def is_closing(self) -> bool:  # type: ignore[explicit-override]
            return False

    class Connection(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:  # type: ignore[explicit-override]
            events.append(chr(data[0]))

    lobby = Lobby(EntranceLimits(), lambda _: Connection())
    for host, mark in [("192.0.2.1", b"f")] * 20 + [("192.0.2.2", b"p")]:
        newcomer = Newcomer(lobby)
        newcomer.connection_made(Wire({"peername": (host, 1)}))
        newcomer.data_received(mark * 3 * CHUNK_BYTES)
    turns = asyncio.ensure_future(lobby.run())
    for _ in range(8):  # Its start and its three chunks alternate with the flood's turns.
        before = len(events)
        await asyncio.sleep(0)
        assert len(events) <= before + 1
    turns.cancel()
    assert events.count("p") == 3


def _ssh_connections() -> int:
    gc.collect()
    return sum(type(each) is KeyOnlyConnection for each in gc.get_objects())


@pytest.mark.parametrize(
    ("places", "sources"), [(8, 1), (8, 60), pytest.param(512, 800, marks=pytest.mark.nightly)]
)
async def test_a_flood_of_handshakes_is_bounded_and_keeps_nobody_out(
    places: int, sources: int
) -> None:
    async with entrance(handshakes=places, handshakes_per_source=places // 2) as rig:
        before = _ssh_connections()
        tunnel = await (await rig.enter()).open_connection("plc", 502)
        for number in range(max(sources, 30)):
            high, low = divmod(number % sources, 250)
            reader, writer = await rig.knock(f"127.1.{high}.{low + 1}")
            writer.write(b"SSH-2.0-flood\r\n" + (200_000).to_bytes(4) + bytes(30_000))
            with suppress(ConnectionError):
                await reader.readline()
            assert len(rig.server.lobby) <= places
            assert await is_echoed(tunnel)
        assert len(rig.server.lobby) == (places if sources > 1 else places // 2)
        assert _ssh_connections() - before <= places + 2
        assert await is_echoed(await (await rig.enter("ada")).open_connection("plc", 502))
        assert await is_echoed(tunnel)


async def test_a_session_works_during_a_flood_of_failing_logins() -> None:
    async with entrance() as rig:
        before = _ssh_connections()
        tunnel = await (await rig.enter()).open_connection("plc", 502)
        logins = (rig.enter(client_keys=[new_key()]) for _ in range(20))
        flood = asyncio.gather(*logins, return_exceptions=True)
        while not flood.done():
            assert await is_echoed(tunnel)
        assert {type(error) for error in await flood} == {asyncssh.PermissionDenied}
        await until(lambda: rig.recorder.failed_logins == 20)
        assert await is_echoed(tunnel)
        assert _ssh_connections() - before <= 2  # The lobby's loop still names the last one.


async def test_a_stranger_cannot_send_more_than_a_handshake() -> None:
    async with entrance() as rig:
        reader, writer = await rig.knock("127.1.0.1")
        writer.write(b"SSH-2.0-flood\r\n" + (200_000).to_bytes(4))
        writer.write(bytes(rig.context.limits.handshake_bytes))
        assert await _is_closed(reader)
        assert not rig.server.lobby


async def test_a_handshake_has_limited_time_and_attempts() -> None:
    async with entrance(handshake_s=0.01) as rig:
        assert await _is_closed((await rig.knock("127.1.0.1"))[0])
    async with entrance(attempts=2) as rig:
        with pytest.raises(asyncssh.PermissionDenied):
            await rig.enter(client_keys=[new_key(), new_key(), rig.keys["carl"]])


async def test_one_person_cannot_take_all_sessions_or_connections() -> None:
    async with entrance(sessions_per_person=1, connections_per_person=1) as rig:
        session = await rig.enter()
        with suppress(asyncssh.Error, ConnectionError):
            await (await rig.enter()).wait_closed()
        tunnel = await session.open_connection("plc", 502)
        with pytest.raises(asyncssh.ChannelOpenError):
            await session.open_connection("plc", 502)
        assert await is_echoed(await (await rig.enter("ada")).open_connection("plc", 502))
        tunnel[1].close()
        await until(lambda: "carl" not in rig.context.connections)
        assert await is_echoed(await session.open_connection("plc", 502))


async def _add_endless_download(rig: Rig) -> None:
    async def download(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            writer.write(CHUNK)
            await writer.drain()

    await rig.add_device("camera", download)


async def _pass_time(rig: Rig) -> None:
    """Another person's round trips take many iterations, in which an unbounded buffer would grow."""
    tunnel = await (await rig.enter("ada")).open_connection("plc", 502)
    for _ in range(100):
        assert await is_echoed(tunnel)


async def _stalled_download(rig: Rig) -> Any:
    """Returns a session that has granted a huge window, and no longer reads its socket."""
    await _add_endless_download(rig)
    session: Any = await rig.enter()
    await session.open_connection("camera", 80, window=1 << 31)
    transport = session._transport
    transport.pause_reading()
    session._transport = Mock(wraps=transport, resume_reading=lambda: None)
    await until(lambda: rig.context.stalls)
    await _pass_time(rig)
    return session


async def test_a_client_that_grants_a_huge_window_and_stops_reading_stops_the_service() -> None:
    async with entrance() as rig:
        session = await _stalled_download(rig)
        session.abort()
        await until(lambda: rig.recorder.rows[0].end)
    end = rig.recorder.rows[0].end
    assert end
    assert (
        end[2] < 12 * MIB
    )  # The client's kernel holds up to 6 MiB. AsyncSSH alone would queue 16.


async def test_a_client_that_sends_requests_and_reads_no_reply_is_disconnected() -> None:
    async with entrance() as rig:
        session = await _stalled_download(rig)
        for _ in range(2500):
            session._send_global_request(b"keepalive@openssh.com", want_reply=True)
        await until(lambda: "carl" not in rig.context.sessions)
        assert rig.context.sessions == {"ada": 1}


async def test_a_service_that_stops_reading_stops_the_client_and_loses_nothing() -> None:
    may_read = asyncio.Event()

    async def counter(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await may_read.wait()
        writer.write(b"%d" % len(await reader.read()))

    async with entrance() as rig:
        await rig.add_device("counter", counter)
        session = await rig.enter()
        reader, writer = await session.open_connection("counter", 80)
        writer.write(bytes(4 * MIB))
        writer.write_eof()
        await until(lambda: rig.context.stalls)
        await _pass_time(rig)
        assert await is_echoed(await session.open_connection("plc", 502))
        assert writer.channel.get_write_buffer_size() > 4 * MIB - WINDOW_BYTES - 3 * MIB // 2
        may_read.set()
        assert await reader.read() == b"%d" % (4 * MIB)


async def test_an_upload_arrives_whole_if_the_client_leaves_before_the_service_reads() -> None:
    may_read = asyncio.Event()
    uploads = []

    async def archive(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write_eof()
        await may_read.wait()
        uploads.append(len(await reader.read()))

    async with entrance() as rig:
        await rig.add_device("archive", archive)
        session = await rig.enter()
        reader, writer = await session.open_connection("archive", 80)
        assert await reader.read() == b""
        writer.write(bytes(WINDOW_BYTES))
        writer.close()
        await writer.channel.wait_closed()
        session.close()
        await until(lambda: not rig.context.sessions)
        may_read.set()
        await until(lambda: uploads)
    assert uploads == [WINDOW_BYTES]


async def test_too_many_stalled_readers_lose_their_own_connections_only() -> None:
    async with entrance(stalls=3) as rig:
        await _add_endless_download(rig)
        ada = await rig.enter("ada")
        adas_download, _ = await ada.open_connection("camera", 80, window=len(CHUNK))
        carl = await rig.enter()
        working = await carl.open_connection("plc", 502)
        for _ in range(8):
            await carl.open_connection("camera", 80, window=len(CHUNK))
            assert len(rig.context.stalls) <= 3
        await until(lambda: rig.context.connections == {"ada": 1, "carl": 3})
        assert await is_echoed(working)
        await adas_download.readexactly(MIB)
        ended = [row for row in rig.recorder.rows if row.end]
        assert [row.visitor.person for row in ended] == ["carl"] * 6
        assert {row.end[0] for row in ended if row.end} == {ConnectionOutcome.ANSWERED}
