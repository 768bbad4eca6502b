"""Three servers of a primary with real notifiers, collectors and files, and stand-ins for the rest."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from proconsul.diagnostics.alerts import receivers
from proconsul.diagnostics.alerts.errors import DeliveryError, UnconfirmedError
from proconsul.diagnostics.alerts.job import DeliveryJob
from proconsul.diagnostics.alerts.ledger import LedgerCopy, LedgerHolders
from proconsul.diagnostics.alerts.notifier import Notifier
from proconsul.diagnostics.sites import collector
from proconsul.diagnostics.sites.watch import NoReport
from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.alert_ledger import AlertLedger
from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.site_report import FindingsReport, FindingsRequest, SiteReport
from proconsul.settings.alerts import AlertSettings
from tests.support.endpoint_support import ServerInMemory

SERVERS = "s1", "s2", "s3"
URLS = "json://chat", "json://pager"
HEALTHY = SiteReport(leader="s1")


class Chat:
    """A receiver that keeps a list of the open problems, as a person would."""

    def __init__(self) -> None:
        self.titles: list[str] = []
        self.open: set[str] = set()
        self.mode = "accepts"
        """It "accepts", "refuses", or takes the message and "hangs"."""

    async def take(self, job: DeliveryJob) -> None:
        if job.message is None:
            return
        if (mode := self.mode) == "refuses":
            raise DeliveryError("it responded with the status 503")
        self.titles.append(job.message.title)
        for paragraph in job.message.body.split("\n\n"):
            word, _, label = paragraph.partition(": ")
            if word == "Problem":
                self.open.add(label)
            elif word == "Ended":
                self.open.discard(label.partition(" (it lasts")[0])
        await asyncio.sleep(25 if mode == "hangs" else 2)
        if mode == "hangs":
            raise UnconfirmedError("it did not respond in time")


class Primary:
    """Use `async with`. The server s1 leads at first."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.directory = directory
        self.context = ServerInMemory(alerts=AlertSettings(urls=URLS))
        self.reports: dict[str, SiteReport | NoReport] = {"dc1": HEALTHY, "shop": HEALTHY}
        self.chats = defaultdict[str, Chat](Chat)
        self.chat = self.chats[URLS[0]]
        self.unreachable: set[str] = set()
        self.calls = 0
        """The exchanges of ledgers."""
        self._copies = {name: self._new_copy(name) for name in SERVERS}
        self._term: asyncio.Task[None] | None = None
        self._collector = self._new_collector()
        monkeypatch.setattr(receivers, "run_job", lambda job: self.chats[job.url].take(job))

    async def __aenter__(self) -> Primary:
        await self.lead("s1")
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.step_down()

    async def step_down(self) -> None:
        if self._term:
            self._term.cancel()
            with suppress(asyncio.CancelledError):
                await self._term

    async def lead(self, name: str) -> None:
        """Begins a term. A restore does the same on the present leader."""
        await self.step_down()
        self.leader = name
        self.context.now_ns += (
            1  # The servers share one name here, so the time tells their terms apart.
        )
        look = partial(self._collector.current, all_sites=True)
        self._term = asyncio.create_task(Notifier(self.context, look, self._copies[name]).run())

    def crash(self, name: str, *, loses_disk: bool = False) -> None:
        """Restarts a server that does not lead."""
        if loses_disk:
            self.file(name).unlink(missing_ok=True)
        self._copies[name] = self._new_copy(name)

    def file(self, name: str) -> Path:
        return self.directory / name / "history/alerts.json"

    async def during(self, seconds: float) -> list[str]:
        """Returns the titles that the first receiver gets."""
        known = len(self.chat.titles)
        await asyncio.sleep(seconds)
        return self.chat.titles[known:]

    async def status(self) -> FindingsReport:
        return await self._collector.findings(FindingsRequest(follow=True), EVERYTHING)

    def _new_copy(self, name: str) -> LedgerCopy:
        async def call(other: str, ledger: AlertLedger) -> AlertLedger:
            self.calls += 1
            await asyncio.sleep(0.5)
            if self.unreachable & {name, other}:
                raise TimeoutError
            return await self._copies[other].merge(decode(encode(ledger), AlertLedger))

        def holders() -> LedgerHolders:
            return {other: partial(call, other) for other in SERVERS if other != name}

        return LedgerCopy(self.directory / name, holders)

    def _new_collector(self) -> collector.SiteCollector:
        async def latest(_names: object) -> dict[str, SiteReport | NoReport]:
            return dict(self.reports)

        async def probe(names: dict[str, float], _wait_s: float) -> dict[str, list[Finding]]:
            silent = (name for name in names if self.reports[name] == NoReport())
            return {name: [routes.SITE_SILENT.found(datacenter=name)] for name in silent}

        parts: Any = SimpleNamespace(
            context=self.context,
            known_sites=lambda: set(self.reports),
            tokens=SimpleNamespace(resolve_in=mock.AsyncMock(return_value=EVERYTHING)),
            recorder=SimpleNamespace(last_seen={}, silent=set),
        )
        probes = SimpleNamespace(findings=probe, forget=len, is_cleared=lambda _: False)
        watch = SimpleNamespace(latest=latest)
        with mock.patch.multiple(
            collector, OwnSite=mock.Mock(), SiteWatch=lambda *_: watch, RouteProbes=lambda _: probes
        ):
            return collector.SiteCollector(parts)
