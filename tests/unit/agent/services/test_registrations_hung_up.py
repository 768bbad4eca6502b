"""Clients hang up while the disk is slow: what was begun is finished, in order, and keeps nobody else out."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from proconsul.agent.services.persisted import Persisted
from proconsul.agent.services.stored import StoredReport
from proconsul.domain.catalog.types import NodeService
from proconsul.runtime.shield import WriteShield


class _Files(Persisted):
    def __init__(self, data_dir: Path) -> None:
        super().__init__(data_dir)
        self._shield = WriteShield()
        self._changing = asyncio.Lock()
        self.registered: list[str] = []

    async def in_order(self, change: Callable[[], Awaitable[None]]) -> None:
        async def write() -> None:
            async with self._changing:
                await change()

        await self._shield.run(write, "client")


async def _register(files: _Files, name: str) -> None:
    async def change() -> None:
        await files.keep(lambda kept: kept.service(NodeService(id=name, service=name), ""))
        files.registered.append(name)

    await files.in_order(change)


async def _remove(files: _Files, name: str) -> None:
    async def change() -> None:
        files.forget_service(name)
        files.registered.remove(name)
        await files.flushed()

    await files.in_order(change)


@asynccontextmanager
async def _hung_up(files: _Files, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[None]:
    """While this lasts, the disk is busy with the registration of a client that has gone."""
    busy = threading.Event()
    free = threading.Event()

    def fsync(_file: int) -> None:
        busy.set()
        assert free.wait(10)

    monkeypatch.setattr(os, "fsync", fsync)
    client = asyncio.ensure_future(_register(files, "gone"))
    assert await asyncio.to_thread(busy.wait, 10)
    client.cancel()
    await asyncio.wait([client])
    assert client.cancelled()
    try:
        yield
    finally:
        free.set()


def _names(files: Persisted) -> list[str]:
    return sorted(stored.service.id for stored in files.services())


async def test_a_registration_follows_one_whose_client_hung_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = _Files(tmp_path)
    async with _hung_up(files, monkeypatch):
        following = asyncio.ensure_future(_register(files, "web"))
        await asyncio.sleep(0)
    await following
    assert _names(files) == files.registered == ["gone", "web"]
    assert [path.suffix for path in (tmp_path / "services").iterdir()] == ["", ""]


async def test_removed_registrations_do_not_return_after_a_restart(tmp_path: Path) -> None:
    files = _Files(tmp_path)
    await _register(files, "web")
    removal = asyncio.ensure_future(_remove(files, "web"))
    await asyncio.sleep(0)
    removal.cancel()
    await _register(files, "later")
    assert _names(files) == files.registered == ["later"]


async def test_a_change_keeps_its_place_if_its_client_hangs_up_while_it_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = _Files(tmp_path)
    async with _hung_up(files, monkeypatch):
        waiting = asyncio.ensure_future(_register(files, "web"))
        await asyncio.sleep(0)
        waiting.cancel()
    await _register(files, "later")
    assert files.registered == ["gone", "web", "later"]
    assert _names(files) == sorted(files.registered)


async def test_the_report_of_a_check_that_was_removed_and_added_again_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = _Files(tmp_path)
    async with _hung_up(files, monkeypatch):
        files.save_report(StoredReport("ttl", "old"))
        files.forget_report("ttl")
        files.save_report(StoredReport("ttl", "new"))
    await files.flushed()
    assert Persisted(tmp_path).report("ttl") == StoredReport("ttl", "new")
