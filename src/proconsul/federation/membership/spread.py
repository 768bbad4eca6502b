"""Sends the membership record to all datacenters, and says which of them enforce it."""

from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.federation.arrival import ArrivalReport
from proconsul.federation.membership.exchange import MembershipExchange
from proconsul.federation.transport.sites import SiteRoster
from proconsul.server.context import ServerContext
from proconsul.util.refusal import Refusal

ATTEMPT_S_MIN = 3.0
"""The shortest timeout of an exchange. Without it, a request with no wait would confirm no datacenter."""


class RecordSpreader:
    """Serves the commands that take access away by a change of the record."""

    def __init__(
        self,
        context: ServerContext,
        router: Router,
        exchange: MembershipExchange,
        sites: SiteRoster,
    ) -> None:
        self._context = context
        self._router = router
        self._exchange = exchange
        self.sites = sites

    async def spread(self, timeout_s: float | None = None) -> ArrivalReport:
        """Sends the record to each datacenter that is not known to be away, and reports which have it."""
        return self.sites.report_calls(await self.failures(timeout_s))

    async def failures(self, timeout_s: float | None = None) -> dict[str, Refusal | None]:
        """Sends the record. Returns for each datacenter why it does not enforce it, or None if it does."""
        context = self._context
        # Other branches hear of a branch's change from the full members.
        unasked = context.membership.roles.branches if context.is_branch else ()
        names = self.sites.others().difference(unasked)
        failures = await self._exchange.spread(
            away=set(filter(self.sites.absence, names)),
            timeout_s=None if timeout_s is None else max(timeout_s, ATTEMPT_S_MIN),
        )
        failures[context.datacenter] = None
        for name in (*names, context.datacenter):
            if not all(row.has(Capability.MEMBERSHIP) for row in self._router.servers(name)):
                failures[name] = Refusal("some of its servers have to be upgraded")
            failures.setdefault(name, Refusal("none of its servers is known"))
        return dict(sorted(failures.items()))
