"""Ordinary traffic passes the entrance intact, and the record names where it went."""

import asyncio

import asyncssh
import pytest

from proconsul.domain.diagnosis.connections import ConnectionOutcome
from proconsul.mesh.entrance import relay
from tests.unit.mesh.entrance.entrance_support import entrance, is_echoed, until

GET = b"GET / HTTP/1.1\r\nHost: hmi\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


async def test_the_end_of_her_input_does_not_cancel_an_http_request() -> None:
    may_respond = asyncio.Event()

    async def like_envoy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(len(GET))
        await may_respond.wait()
        if not reader.at_eof():
            writer.write(OK)
            await reader.read()

    async with entrance() as rig:
        await rig.add_device("hmi", like_envoy)
        session = await rig.enter()
        reader, writer = await session.open_connection("hmi", 80)
        writer.write(GET)
        writer.write_eof()
        assert await is_echoed(await session.open_connection("plc", 502))
        may_respond.set()
        assert await reader.read() == OK


async def test_a_service_that_waits_for_the_end_of_a_request_gets_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def digest(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read())

    monkeypatch.setattr(relay, "RESPONSE_S", 0.01)
    async with entrance() as rig:
        await rig.add_device("digest", digest)
        reader, writer = await (await rig.enter()).open_connection("digest", 80)
        writer.write(GET)
        writer.write_eof()
        assert await reader.read() == GET


async def test_many_transfers_outlast_rekeying() -> None:
    async with entrance() as rig:
        session = await rig.enter(rekey_bytes=1 << 20)

        async def is_intact(number: int) -> bool:
            data = bytes([number]) * 200_000
            reader, writer = await session.open_connection("plc", 502)
            writer.write(data)
            writer.write_eof()
            return await reader.read() == data

        assert all(await asyncio.gather(*map(is_intact, range(30))))


async def test_the_record_learns_where_a_redirected_name_has_led() -> None:
    async with entrance() as rig:
        rig.mesh.redirects["alias"] = "plc"
        session = await rig.enter()
        for host in ("plc", "plc.hub", "alias.factory1"):
            assert await is_echoed(await session.open_connection(host, 502))
    assert [row.reached for row in rig.recorder.rows] == ["", "", "plc.factory1"]


async def test_requests_beyond_her_limit_are_counted_in_the_record() -> None:
    async with entrance(connections_per_person=1) as rig:
        session = await rig.enter()
        await session.open_connection("plc", 502)
        requests = (session.open_connection("hmi", 80) for _ in range(10))
        refusals = await asyncio.gather(*requests, return_exceptions=True)
        assert all(isinstance(error, asyncssh.ChannelOpenError) for error in refusals)

        def counted() -> int:
            reasons = (row.reason for row in rig.recorder.rows[1:] if row.end)
            return sum(int(reason.rpartition(" ")[2]) for reason in reasons)

        await until(lambda: counted() == 10)
    assert {(row.target.host, row.end) for row in rig.recorder.rows[1:]} == {
        ("hmi", (ConnectionOutcome.REFUSED, 0, 0))
    }
