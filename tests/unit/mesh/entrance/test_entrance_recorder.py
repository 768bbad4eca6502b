"""An entrance has each start on disk before the dial, and keeps every row until its servers confirm it."""

import asyncio
import errno
import time
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import msgspec
import pytest

from proconsul.client import ApiCall, NoResponseError
from proconsul.domain.acl.authorizer import UNPRIVILEGED_BYTES_MAX
from proconsul.domain.diagnosis import connections as c
from proconsul.mesh.entrance import recorder as recording
from proconsul.mesh.entrance.recorder import ConnectionRecorder, RecordingError
from proconsul.runtime import portable
from tests.support.connection_record import KEY, finish, start
from tests.support.power_cuts import power_cuts


class Servers:
    def __init__(self) -> None:
        self.are_away = False
        self.deliveries: list[c.ConnectionDelivery] = []

    async def execute(self, call: ApiCall[Any]) -> Any:
        if self.are_away:
            raise NoResponseError("the agent is away")
        assert isinstance(call.body, bytes)
        assert len(call.body) < UNPRIVILEGED_BYTES_MAX
        self.deliveries.append(msgspec.json.decode(call.body, type=c.ConnectionDelivery))
        self.deliveries[-1].check()

    def rows(self) -> list[c.RecordedConnection]:
        pages: dict[c.PageKey, c.ConnectionPage] = {}
        for part in (page for delivery in self.deliveries for page in delivery.pages):
            pages[part.key] = pages.get(part.key, part).merged(part)
        return [row for page in pages.values() for row in page.rows]


@pytest.fixture
def servers() -> Servers:
    return Servers()


@pytest.fixture
async def recorder(
    servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[ConnectionRecorder]:
    monkeypatch.setattr(recording, "LAST_DELIVERY_S", 60.0)
    async with aclosing(ConnectionRecorder(servers, tmp_path)) as created:
        yield created


async def test_a_start_outlasts_a_power_cut_and_a_kill(
    recorder: ConnectionRecorder, servers: Servers, tmp_path: Path
) -> None:
    with power_cuts(tmp_path) as model:
        recorder.note_answer(await start(recorder))
        finish(recorder, await start(recorder, host="HMI.service.factory1.consul"))
        await start(recorder, host="plc")
        assert (model.early_renames, model.at_risk()) == ([], [])
    await ConnectionRecorder(servers, tmp_path).aclose()
    assert [(row.host, row.outcome, bool(row.ended_ns)) for row in servers.rows()] == [
        ("plc.factory1", "answered", False),
        ("hmi.factory1", "answered", True),
        ("plc", None, False),
    ]
    [delivery] = servers.deliveries
    assert delivery.spool_ns < delivery.pages[0].opened_ns < delivery.run_ns
    row = servers.rows()[1]
    assert (row.key_fingerprint, row.address, row.port) == (KEY, "192.0.2.7:50000", 502)
    assert (row.sent_bytes, row.received_bytes) == (12, 34)


async def test_concurrent_starts_share_one_sync_and_arrive_in_small_requests(
    recorder: ConnectionRecorder, servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    await start(recorder)
    await start(recorder)
    syncs: list[int] = []
    monkeypatch.setattr(portable, "sync_file", syncs.append)
    people = ["carl"] * 300 + [f"person{number}" for number in range(40)]
    await asyncio.gather(*(start(recorder, name, "\x1b\udc80ü" * 50) for name in people))
    assert len(syncs) == 1
    await recorder._deliver()
    assert len(servers.rows()) == 342
    assert servers.rows()[-1].host == "??ü" * 50
    assert [delivery.is_complete for delivery in servers.deliveries[-2:]] == [False, True]


async def test_a_failing_disk_refuses_the_connection_with_the_cause_until_it_works(
    recorder: ConnectionRecorder, servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    await start(recorder)
    with monkeypatch.context() as full:
        full.setattr(portable, "sync_file", fail)
        with pytest.raises(RecordingError, match=r"cannot write its record.*No space left"):
            await start(recorder)
    await start(recorder)
    await ConnectionRecorder(servers, tmp_path).aclose()
    assert [row.outcome for row in servers.rows()] == [None, "refused", None]


async def test_a_cancelled_start_is_ended(recorder: ConnectionRecorder, servers: Servers) -> None:
    await start(recorder)
    starting = asyncio.create_task(start(recorder))
    await asyncio.sleep(0)
    starting.cancel()
    await asyncio.wait([starting])
    await recorder._deliver()
    assert [row.outcome for row in servers.rows()] == [None, "refused"]


async def test_a_full_spool_refuses_the_flooding_person_first_and_loses_nothing(
    recorder: ConnectionRecorder, servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recording, "WAITING_PER_PERSON_MAX", 2)
    monkeypatch.setattr(recording, "WAITING_MAX", 3)
    servers.are_away = True
    for _ in range(2):
        await start(recorder)
    with pytest.raises(NoResponseError):
        await recorder._deliver()
    with pytest.raises(RecordingError, match="too many of your connections wait"):
        await start(recorder)
    await start(recorder, "ada")
    with pytest.raises(RecordingError, match="too many connections wait"):
        await start(recorder, "ada")
    servers.are_away = False
    await recorder._deliver()
    assert len(servers.rows()) == 3
    await start(recorder)


async def test_an_end_during_a_delivery_is_delivered_too(
    recorder: ConnectionRecorder, servers: Servers
) -> None:
    ticket = await start(recorder)
    in_flight = recorder._spool.next_delivery()
    finish(recorder, ticket)
    recorder._spool.confirm(in_flight)
    await recorder._deliver()
    assert [row.received_bytes for row in servers.rows()] == [34]


async def test_counts_and_the_order_of_pages_outlast_a_restart_with_an_earlier_clock(
    servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for now_ns in (c.DAY_NS + 5000, c.DAY_NS):
        monkeypatch.setattr(time, "time_ns", lambda now_ns=now_ns: now_ns)
        async with aclosing(ConnectionRecorder(servers, tmp_path)) as recorder:
            recorder.count_failed_login()
            await start(recorder)
    first, second = servers.deliveries
    assert second.failed_logins == (c.FailedLogins(day=1, count=2),)
    assert first.spool_ns == second.spool_ns
    assert first.pages[0].opened_ns < second.run_ns < second.pages[-1].opened_ns
