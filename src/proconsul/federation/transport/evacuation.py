"""Moves a server's connections away from mesh gateways that are being drained (docs/design/calls.md).

A server cannot see which gateway of another datacenter a connection passes, so it renews all that may.

It renews them twice, and only if another gateway remains. Writes finish on the old connection, and blocking
queries continue on the new one with their remaining wait.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence

from proconsul.domain.catalog.types import (
    NODE_MAINTENANCE,
    SERVICE_MAINTENANCE_PREFIX,
    STOPPING_PREFIX,
    CheckServiceNode,
)
from proconsul.domain.federation.states import exposed, usable
from proconsul.domain.federation.topology import Topology

PAUSES_S = (1.0, 3.0)
"""Envoys hear of a drain later than servers. The second renewal covers a slow one, or a distant relay."""
_PLANNED = (NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX, STOPPING_PREFIX)


class Evacuation:
    """Finds the datacenters whose connections have to be renewed."""

    def __init__(self, datacenter: str) -> None:
        self._datacenter = datacenter
        self._drained: set[tuple[str, str, str]] = set()
        """The datacenter, the node and the ID of each drained gateway that another can replace."""
        self._due: set[str] = set()
        self._changed = asyncio.Event()

    def update(
        self, gateways: Mapping[str, Sequence[CheckServiceNode]], topology: Topology
    ) -> None:
        """Takes the gateways of all datacenters, by name."""
        drained = {
            (name, row.node.node, row.service.id)
            for name, rows in gateways.items()
            if usable(rows)
            for row in exposed(rows)
            if any(check.check_id.startswith(_PLANNED) for check in row.checks or ())
        }
        places = {name for name, _, _ in drained - self._drained}
        self._drained = drained
        here = self._datacenter
        for name in gateways.keys() - {here} if places else ():
            if places & {here, name, *topology.next_hops(here, name)}:
                self._due.add(name)
                self._changed.set()

    async def run(self, renew: Callable[[str], None]) -> None:
        """Calls `renew(datacenter)` until it is cancelled. The pauses also limit how often."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            due, self._due = self._due, set()
            for pause_s in PAUSES_S:
                await asyncio.sleep(pause_s)
                for name in sorted(due):
                    renew(name)
