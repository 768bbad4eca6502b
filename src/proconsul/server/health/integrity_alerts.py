"""The alerts about this server's data, for its log, its metrics and status.

An incident is an alert with a file in the data directory. It outlasts restarts and the repair, because its
cause may be faulty hardware. An operator acknowledges it by deleting the file.
"""

import asyncio
import logging
import time
from collections.abc import Container
from pathlib import Path

from proconsul.domain.operator.incidents import DIRECTORY, RUNBOOK, Incident
from proconsul.runtime import atomic_file
from proconsul.telemetry.metrics import Metrics

log = logging.getLogger("proconsul.server")


class IntegrityAlerts:
    """The present alerts of one server. Without a `data_dir`, incidents end with the process."""

    def __init__(self, data_dir: Path | None, metrics: Metrics) -> None:
        self.directory = data_dir / DIRECTORY if data_dir else None
        self._metrics = metrics
        self._saved: dict[Incident, str] = {}
        self._unsaved: dict[Incident, str] = {}
        self._differences: dict[str, str] = {}
        """By the ID of each server whose state differed from ours when they were last compared."""

    def messages(self) -> list[str]:
        """Returns all present alerts."""
        return [*(self._saved | self._unsaved).values(), *self._differences.values()]

    def note_difference(self, server_id: str, message: str) -> None:
        """Raises the alert that another server's state differs from ours."""
        if self._differences.get(server_id) != message:
            log.error("%s. See %s", message, RUNBOOK)
        self._differences[server_id] = message
        self._measure()

    def keep_differences(self, server_ids: Container[str]) -> None:
        """Clears the differences with all servers that are not in `server_ids`."""
        self._differences = {k: v for k, v in self._differences.items() if k in server_ids}
        self._measure()

    async def record(self, incident: Incident, message: str) -> bool:
        """Raises an incident. Returns True if that has created its file, which is never overwritten."""
        log.error("%s. See %s", message, RUNBOOK)
        message += time.strftime(" (%F %T UTC)", time.gmtime(time.time()))
        await self.refresh()
        if incident in self._saved:
            return False
        self._unsaved[incident] = message
        if self.directory is not None:
            try:
                path = self.directory / incident
                await asyncio.to_thread(atomic_file.write, path, message + "\n")
            except OSError as error:
                log.error("failed to save the report of an incident: %s", error)
            else:
                del self._unsaved[incident]
        await self.refresh()
        return incident not in self._unsaved

    async def refresh(self) -> None:
        """Reads the files of incidents, and updates the metric."""
        if self.directory is not None:
            self._saved = await asyncio.to_thread(_read, self.directory)
        self._measure()

    def _measure(self) -> None:
        self._metrics.gauge("consul.server.integrity.alerts", len(self.messages()))


def _read(directory: Path) -> dict[Incident, str]:
    found: dict[Incident, str] = {}
    for incident in Incident:
        path = directory / incident
        try:
            if path.exists():
                found[incident] = path.read_text("utf-8", "replace").strip()
        except OSError as error:
            found[incident] = f"the report {path} cannot be read: {error}"
    return found
