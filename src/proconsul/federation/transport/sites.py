"""Lists the datacenters that a change has to reach, and says which of them are known to be away.

It makes no calls. The signal is that of the status and the history (docs/design/tunnels.md).
"""

import asyncio
import math
from collections.abc import Callable, Iterable, Mapping

from proconsul.cluster.router import Router
from proconsul.domain.federation.arrival import ArrivalReport, PendingSite
from proconsul.federation.transport.links import LinkMonitor
from proconsul.server.context import ServerContext
from proconsul.util.refusal import Refusal

_UNITS_S = {"day": 86400, "hour": 3600, "minute": 60, "second": 1}


class SiteRoster:
    """The other datacenters, as this server knows them.

    `has_called_since(name, pinged_at)` returns True if a datacenter still calls us, although it last answered
    a ping at that time (event loop's clock). Such a datacenter is not away, even if we cannot reach it.
    """

    def __init__(
        self,
        context: ServerContext,
        router: Router,
        links: LinkMonitor,
        has_called_since: Callable[[str, float], bool],
    ) -> None:
        self._context = context
        self._router = router
        self._links = links
        self._has_called_since = has_called_since

    def others(self) -> set[str]:
        """Returns all other datacenters that were not removed. An invitation alone does not make one."""
        context = self._context
        record = context.membership.current
        names = {*self._router.datacenters(), *self._links.last_seen}
        names.update(state.datacenter for state in context.store.federation.all().value)
        names.update(machine.datacenter for machine in record.members())
        return names - record.roles.removed - {context.datacenter}

    def absence(self, name: str) -> str | None:
        """Describes a datacenter that neither responds nor calls. Returns None for any other."""
        if self._links.works.get(name, True):
            return None
        seen_s = self._links.last_seen.get(name)
        silence_s = max(self._context.unix_ns() / 1e9 - seen_s, 0) if seen_s else math.inf
        if self._has_called_since(name, asyncio.get_running_loop().time() - silence_s):
            return None
        if name in self._context.membership.roles.often_offline:
            return "often offline"
        return f"silent for {_roughly(silence_s)}" if seen_s else "silent"

    def report(self, others: int, pending: Iterable[PendingSite]) -> ArrivalReport:
        """Returns the report on a change that this datacenter has, given the number of the others."""
        context = self._context
        roles = context.membership.roles
        ordered = sorted(
            pending, key=lambda site: (site.datacenter in roles.often_offline, site.datacenter)
        )
        history = f"{roles.latest.epoch}/{context.recovered_ms}/{context.restores}"
        return ArrivalReport(others + 1, tuple(ordered), history)

    def report_calls(self, failures: Mapping[str, Refusal | None]) -> ArrivalReport:
        """Returns the report on a change that we have sent, given each datacenter's failure or None."""
        pending = []
        for name, failure in failures.items():
            if failure:
                absence = self.absence(name)
                pending.append(PendingSite(name, absence or failure.reason, stalled=bool(absence)))
        return self.report(len(failures.keys() - {self._context.datacenter}), pending)


def _roughly(duration_s: float) -> str:
    """Rounds down to the largest unit of which there are at least two."""
    for unit, unit_s in _UNITS_S.items():
        if duration_s >= 2 * unit_s:
            return f"{int(duration_s // unit_s)} {unit}s"
    return "a moment"
