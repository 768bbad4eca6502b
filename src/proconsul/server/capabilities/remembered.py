"""Remembers the capabilities of this datacenter's other servers across restarts.

The file is local, and is neither replicated nor part of a snapshot. It can be stale, like all that is known
of a server that is down. Guards keep the replicas equal in that case.

The file is `raft/capabilities.json`. A damaged file counts as empty, and a failed write deletes it. An entry
is removed if its server runs Consul, or is neither in Raft nor verified. A restored disk, or a downgrade that
this server has missed, can leave an entry too generous. If such a capability is in use, the downgraded server
stops when it returns.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec

from proconsul.compat.capabilities import Capability
from proconsul.runtime import atomic_file, regular_file
from proconsul.runtime.wakeup import Signal
from proconsul.server.verification.verifier import VerifiedServer

log = logging.getLogger("proconsul.server")

FILE = "capabilities.json"
"""It is in Raft's directory, so it is set aside together with the configuration that it describes."""


class PeerCapabilities:
    """The last capabilities that each other server of ours has confirmed, by server ID."""

    def __init__(self, own_id: str) -> None:
        self._own_id = own_id
        self._tags: dict[str, str] = {}
        """It is replaced and never changed, so that another thread may write it to the file."""
        self._saved = self._tags
        self._changed = Signal()

    def get(self, server_id: str) -> Capability | None:
        """Returns None for a server that was never verified, or that last ran Consul."""
        return Capability.from_tag(self._tags.get(server_id, ""))

    def update(self, verified: Sequence[VerifiedServer], peer_ids: Iterable[str]) -> None:
        """Records the live servers' capabilities. Forgets servers that are neither verified nor in Raft."""
        kept = {*peer_ids, *(server.meta.id for server in verified)}
        tags = {server_id: tag for server_id, tag in self._tags.items() if server_id in kept}
        for server in verified:
            meta = server.meta
            if not server.is_alive or meta.id == self._own_id:
                continue
            if server.describes_itself and meta.announced is not None:
                tags[meta.id] = meta.announced.to_tag()
            else:
                tags.pop(meta.id, None)
        if tags != self._tags:
            self._tags = tags
            self._changed.fire()

    async def load(self, directory: Path) -> None:
        """Reads the file in Raft's directory. If it is missing or damaged, no server is remembered."""
        with suppress(OSError, ValueError, msgspec.DecodeError):
            data = await asyncio.to_thread(regular_file.read, directory / FILE)
            self._tags = self._saved = msgspec.json.decode(data, type=dict[str, str])

    async def keep_file(self, directory: Path) -> None:
        """Writes the file after each change, until it is cancelled."""
        while True:
            while self._tags != self._saved:
                self._saved = self._tags
                await asyncio.to_thread(_save, directory / FILE, self._saved)
            await self._changed.wait(None)


def _save(path: Path, tags: dict[str, str]) -> None:
    try:
        atomic_file.replace(path, msgspec.json.encode(tags).decode())
    except OSError as error:
        log.warning("failed to save the capabilities of the other servers: %s", error)
        with suppress(OSError):
            path.unlink()  # The earlier content may credit a server that was downgraded since.
