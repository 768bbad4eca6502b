"""Collects the facts by which `domain.root_renewal` decides when a leader replaces a root.

Roots that never end would need no timer, but existing ones do end, and a rotation that never runs is not
known to work. Counting the hours for which leaders have run would be new state, and would say nothing about
the years in which a site was off.

See docs/design/certificates.md.
"""

import asyncio

from proconsul.domain.options import DatacentersRequest, DCSpecificRequest
from proconsul.domain.root_renewal import DateEvidence, RootLife, evidence_of, is_due
from proconsul.rpc import methods
from proconsul.runtime.scope import gather_in_order
from proconsul.server.context import ServerContext
from proconsul.server.timers.expiry import ExpiryClock
from proconsul.util.errors import ProconsulError

QUERY_S = 5.0
BRANCHES_ASKED_MAX = 16
"""Each check asks another random sample."""


class RootTimer:
    """Each leader routine creates its own when it begins. It sends nothing before a root can be due."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._clock = ExpiryClock(context.unix_ns)

    async def is_due(self, root: RootLife, *, has_consul: bool = False) -> bool:
        """Returns True if the root has to be replaced now. Raises `ProconsulError`."""
        if not is_due(root, self._clock.history(), DateEvidence.MEMBER_AGREES):
            return False
        evidence = DateEvidence.HAS_CONSUL if has_consul else await self._compare_clocks()
        return is_due(root, self._clock.history(), evidence)

    async def _compare_clocks(self) -> DateEvidence:
        context = self._context
        record = context.membership.current
        recorded = set(filter(record.datacenter, record.datacenters)) - {context.datacenter}
        if not (others := recorded | await other_datacenters(context)):
            return DateEvidence.NO_OTHER_SITE
        branches = sorted(others & context.membership.roles.branches)
        members = sorted(others.difference(branches))
        # A branch relies on no other branch.
        count = 0 if context.is_branch else min(len(branches), BRANCHES_ASKED_MAX)
        asked = context.rng.sample(branches, count)
        return evidence_of(await self._differences(members), await self._differences(asked))

    async def _differences(self, datacenters: list[str]) -> list[float]:
        found = await gather_in_order(*map(self._difference_s, datacenters))
        return [difference_s for difference_s in found if difference_s is not None]

    async def _difference_s(self, datacenter: str) -> float | None:
        """Returns how far the clock there is ahead of ours, or None without a response."""
        context = self._context
        request = DCSpecificRequest(datacenter=datacenter)
        try:
            async with asyncio.timeout(QUERY_S):
                clock = await context.call_datacenter(methods.STATUS_CLOCK, datacenter, request)
        except ProconsulError, TimeoutError:
            return None
        return clock.unix_s - context.unix_ns() / 1e9


async def other_datacenters(context: ServerContext) -> set[str]:
    """Returns the other members and branches, including silent ones. Raises `ProconsulError`."""
    # A server that has just started knows the others only by their federation states.
    names = {state.datacenter for state in context.store.federation.all().value}
    routed = await context.call(methods.CATALOG_LIST_DATACENTERS, DatacentersRequest())
    names.update(routed or ())
    return names - {context.datacenter, *context.membership.roles.removed}
