"""What a restarted agent needs to register its running proxies unchanged (docs/design/calls.md).

Checks begin as critical, and sidecars from files get the lowest free port. Either would interrupt calls. So
an agent with proxies keeps the statuses and ports in a file, which counts only until a reboot. The file is
written only when they change. A heartbeat (`SignOfLife`) records until when they were still true.
"""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from copy import replace
from pathlib import Path

import msgspec

from proconsul.agent.checks.exposed import ExposedChecks
from proconsul.agent.local_state import LocalState
from proconsul.domain.catalog.types import CRITICAL
from proconsul.runtime import atomic_file
from proconsul.runtime.portable import boot_id
from proconsul.runtime.sign_of_life import SignOfLife
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.clock import Clock

log = logging.getLogger("proconsul.agent")

FILE_NAME = "resumption.json"
AGE_S_MAX = 60.0
REFRESH_S = 20.0
"""How often the agent gives a sign of life, so that the statuses are also recent if it is killed."""
PAUSE_S = 1.0
REPORT_GRACE_S = 10.0
"""The time for an application to renew a TTL report that expired while no agent could take a new one."""


class Resumed(msgspec.Struct, frozen=True):
    """The content of the file."""

    boot_id: str = ""
    written_s: float = 0.0
    """Seconds since 1970."""
    statuses: Mapping[str, str] = {}
    """By check ID, without the critical ones."""
    ports: Mapping[str, int] = {}
    """By proxy ID."""
    exposed_ports: Mapping[str, int] = {}
    """By check ID."""


class Resumption:
    """Reads and writes the file. Without a data directory, it does nothing."""

    def __init__(
        self, data_dir: Path | None, state: LocalState, exposed: ExposedChecks, clock: Clock
    ) -> None:
        self._path = data_dir / FILE_NAME if data_dir else None
        self._sign = SignOfLife(data_dir) if data_dir else None
        self._state = state
        self._exposed = exposed
        self._clock = clock
        self._boot_id = boot_id()
        self._has_file = False
        self._written: Resumed | None = None
        """What this process has in the file, without the time."""

    def read(self) -> Resumed:
        """Returns what is still valid of the previous process's file. Blocks."""
        found = Resumed()
        alive_s = self._sign.last_s() if self._sign else 0.0
        if self._path is not None:
            with suppress(OSError, ValueError, msgspec.DecodeError):
                found = msgspec.json.decode(self._path.read_bytes(), type=Resumed)
                self._has_file = True
        if found.boot_id != self._boot_id:
            return Resumed()
        now_s = self._clock.wall()
        is_recent = any(0 <= now_s - at_s <= AGE_S_MAX for at_s in (found.written_s, alive_s))
        return found if is_recent else replace(found, statuses={})

    async def run(self) -> None:
        """Keeps the file current until it is cancelled."""
        changed = asyncio.Event()
        unsubscribe = self._state.subscribe(changed.set)
        try:
            while True:
                await asyncio.sleep(PAUSE_S)
                changed.clear()
                await self._refresh()
                await wait_for_event(changed, REFRESH_S if self._has_file else None)
        finally:
            unsubscribe()

    async def save(self) -> None:
        """Writes the file with the present time, since the sign of life may not outlast a stop."""
        self._written = None
        await self._refresh()

    async def _refresh(self) -> None:
        """Writes the file if it has changed, or deletes it if the agent has no proxies any more."""
        ports = {row.id: row.port for row in self._state.services().values() if row.kind}
        if self._path is None or self._sign is None or not (ports or self._has_file):
            return
        checks = self._state.checks().values()
        statuses = {row.check_id: row.status for row in checks if row.status != CRITICAL}
        self._has_file = bool(ports)
        content = Resumed(
            boot_id=self._boot_id,
            statuses=statuses,
            ports=ports,
            exposed_ports=dict(self._exposed.ports()),
        )
        now_s = self._clock.wall()
        if content != self._written:
            self._written = None
            dated = replace(content, written_s=now_s)
            if not await asyncio.to_thread(_write, self._path, dated):
                return  # With a sign of life, the outdated statuses would count as recent.
            self._written = content
        await asyncio.to_thread(self._sign.give, now_s)


def _write(path: Path, content: Resumed) -> bool:
    try:
        if content.ports:
            atomic_file.replace(path, msgspec.json.encode(content).decode())
        else:
            path.unlink(missing_ok=True)
    except (OSError, UnicodeError) as error:
        log.warning("checks will be critical after a restart: cannot write %s: %s", path, error)
        return False
    return True
