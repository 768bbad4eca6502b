"""Records each connection through an entrance, and delivers the rows to its servers.

The start of a connection is on this machine's disk before the dial. A connection that cannot be recorded
is refused, so nothing is ever dropped here. See docs/design/diagnosis.md.
"""

import asyncio
import logging
import time
from contextlib import suppress
from copy import replace
from dataclasses import dataclass
from pathlib import Path

import msgspec

from proconsul.client import ApiCall, ApiError
from proconsul.domain.diagnosis import connections as c
from proconsul.mesh.builtin_proxy.routes import AgentRequests
from proconsul.mesh.entrance.spool import ConnectionSpool, RowKey
from proconsul.mesh.entrance.visit import SshTarget, Visitor
from proconsul.runtime.backoff import remote_backoff
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import printable

log = logging.getLogger("proconsul.entrance")

WAITING_MAX = 50_000
"""How many rows may wait for the servers."""
WAITING_PER_PERSON_MAX = 5000
BATCH_S = 1.0
"""Rows are collected for this long, so that a short connection is delivered once, with its end."""
LAST_DELIVERY_S = 3.0


class RecordingError(ProconsulError):
    """A connection cannot be recorded, and must be refused. The message may be shown to the person."""


@dataclass(slots=True)
class RecordTicket:
    """One recorded connection, in its latest version."""

    key: RowKey
    row: c.RecordedConnection


@dataclass(slots=True)
class _OpenPage:
    opened_ns: int
    closes_at: float
    rows: int = 0


class ConnectionRecorder:
    """Keep `run` running, and await `aclose` after the last `end`."""

    def __init__(self, agent: AgentRequests, directory: Path) -> None:
        self._agent = agent
        self._spool = ConnectionSpool(directory)
        self._pages: dict[str, _OpenPage] = {}
        self._has_news = asyncio.Event()

    async def start(self, visitor: Visitor, target: SshTarget) -> RecordTicket:
        """Returns once the start is on disk. Raises `RecordingError`. Only a returned ticket needs `end`."""
        try:
            await self._spool.open()
            ticket = self._add(visitor, target)
            try:
                await self._spool.save()
            except OSError, asyncio.CancelledError:
                reason = "not dialled, since its start was not on disk"
                self.end(ticket, c.ConnectionOutcome.REFUSED, sent=0, received=0, reason=reason)
                raise
        except OSError as error:
            raise RecordingError(
                f"the entrance cannot write its record of connections: {error.strerror}"
            ) from error
        return ticket

    def note_detour(self, ticket: RecordTicket, reached: str) -> None:
        """Records the `SERVICE.DATACENTER` that has taken the call instead of the one that she has named."""
        ticket.row = replace(ticket.row, reached=_field(reached))
        self._put(ticket)

    def note_answer(self, ticket: RecordTicket) -> None:
        """Records that a byte has come back, so that the outcome is known even after a crash."""
        if ticket.row.outcome is None:
            ticket.row = replace(ticket.row, outcome=c.ConnectionOutcome.ANSWERED)
            self._put(ticket)

    def end(
        self,
        ticket: RecordTicket,
        outcome: c.ConnectionOutcome,
        *,
        sent: int,
        received: int,
        reason: str = "",
    ) -> None:
        """Records the end, unless that is done. `sent` counts the bytes from the person to the target."""
        if not ticket.row.ended_ns:
            ticket.row = replace(
                ticket.row,
                outcome=ticket.row.outcome or outcome,
                ended_ns=max(time.time_ns(), ticket.row.began_ns),
                reason=_field(reason),
                sent_bytes=sent,
                received_bytes=received,
            )
            self._put(ticket)

    def count_failed_login(self) -> None:
        """It costs no write. The count travels with the next delivery."""
        self._spool.count_failed_login()

    async def run(self) -> None:
        """Delivers the rows until it is cancelled."""
        backoff = remote_backoff()
        while True:
            self._has_news.clear()
            try:
                await self._deliver()
            except (ApiError, OSError) as error:
                if not backoff.failures:
                    log.warning("cannot deliver the record of connections yet: error=%s", error)
                await backoff.wait()
                continue
            if backoff.failures:
                log.info("the servers have the record of connections again")
                backoff.reset()
            if await wait_for_event(self._has_news, c.HEARTBEAT_S):
                await asyncio.sleep(BATCH_S)

    async def aclose(self) -> None:
        """Writes the last ends, and tries briefly to deliver them. The next process delivers the rest."""
        with suppress(OSError, ApiError):
            async with asyncio.timeout(LAST_DELIVERY_S):
                await self._deliver()
        await self._spool.aclose()

    def _add(self, visitor: Visitor, target: SshTarget) -> RecordTicket:
        """Puts a new row into the person's page. Raises `RecordingError` if the spool is full."""
        is_hers = self._spool.waiting[visitor.person] >= WAITING_PER_PERSON_MAX
        if is_hers or len(self._spool) >= WAITING_MAX:
            whose = "of your " if is_hers else ""
            raise RecordingError(
                f"too many {whose}connections wait for the servers to record them: try again later"
            )
        now = asyncio.get_running_loop().time()
        page = self._pages.get(visitor.person)
        if page is None or page.rows == c.PAGE_ROWS_MAX or now > page.closes_at:
            page = _OpenPage(self._spool.unique_time_ns(), now + c.PAGE_S_MAX)
            self._pages[visitor.person] = page
        callee = target.callee
        host = ".".join(filter(None, (callee.name, callee.datacenter))) if callee else target.host
        row = c.RecordedConnection(
            number=page.rows,
            identity=_field(visitor.identity),
            key_fingerprint=visitor.key_fingerprint,
            address=host_port(visitor.address),
            host=_field(host),
            port=target.port,
            began_ns=time.time_ns(),
            is_local=callee is not None and not callee.datacenter,
        )
        page.rows += 1
        ticket = RecordTicket(RowKey(visitor.person, page.opened_ns, row.number), row)
        self._put(ticket)
        return ticket

    def _put(self, ticket: RecordTicket) -> None:
        self._spool.put(ticket.key, ticket.row)
        self._has_news.set()

    async def _deliver(self) -> None:
        """Sends all waiting rows, or else a heartbeat. Raises `ApiError` and `OSError`."""
        await self._spool.open()
        with suppress(OSError):  # A failing disk is one more reason to deliver.
            await self._spool.save()
        while True:
            delivery = self._spool.next_delivery()
            body = msgspec.json.encode(delivery)
            await self._agent.execute(ApiCall[None]("PUT", "/v1/entrance/connections", body=body))
            self._spool.confirm(delivery)
            if delivery.is_complete:
                return


def _field(text: str) -> str:
    return printable(text[: c.FIELD_CHARS_MAX])
