"""Closes a removed person's connections on behalf of the sites that may have signed for her.

Only the signing site knows for which identities she has had leaves, and it may be away. So the primary asks
every site after a removal, and assumes the worst of one that stays silent:

    site          responds with identities       stays silent
    full member   closes those identities        closes all identities
    branch        closes the calls from there    closes the calls from there

Her roles cannot narrow that down. Her tokens may be deleted, their roles may have been edited, and an
administrator can dial as any service. The rows are in the record, so a new leader or primary continues.

An expiry is routine, so it assumes nothing of a silent site. A full member closes its identities by itself
when it learns of the removal. A branch is asked until it responds, and only the identities that it names
are closed, for the calls from there.

After a removal, the primary waits 10 s. A response counts only once the site knows of the removal, because it
could otherwise still sign. A site that is cut off goes on signing for her, but the others refuse these
leaves. A former primary counts as silent until it returns or is removed. Closing all identities includes
reverse tunnels, and happens even if she has never dialled. After an expiry, each branch is asked for up to a
day.

Closing only the connections that enter through gateways would not do, because she can take a leaf to a
machine of another site.

See docs/design/certificates.md.
"""

import asyncio
import logging
from contextlib import suppress
from functools import partial

from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.federation.removed_people import PersonRemoval, unsettled_removals
from proconsul.domain.mesh.ca.people import CONFIRMATION_S, CertifiedRequest
from proconsul.domain.mesh.intentions.types import WILDCARD
from proconsul.federation.transport.sites import SiteRoster
from proconsul.rpc import methods
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.federation")

RETRY_S = 1.0
EXPIRY_RETRY_S_MAX = 30.0
EXPIRY_WAIT_S = 24 * 3600
"""How long a silent branch is asked after an expiry. No connection is likely to outlast that."""
NAME_CHARS_MAX = 256
IDENTITIES_MAX = 16
"""If a branch names more or longer ones, one row closes all its connections, as rows are never pruned."""


class _RemovalSettler:
    """Runs on the primary's leader. It makes no calls while all removals are settled."""

    def __init__(self, context: ServerContext, router: Router, sites: SiteRoster) -> None:
        self._context = context
        self._router = router
        self._sites = sites

    async def settle_forever(self) -> None:
        membership = self._context.membership
        started = set[PersonRemoval]()
        async with TaskScope("removed-people") as scope:
            while True:
                record = membership.refresh()
                for removal in sorted(set(unsettled_removals(record)) - started):
                    started.add(removal)
                    _ = scope.supervise("removal", partial(self._settle, removal))
                await membership.next_change(record)

    async def _settle(self, removal: PersonRemoval) -> None:
        membership = self._context.membership
        names = filter(self._may_sign, sorted(self._sites.others()))
        if removal.is_expiry(membership.refresh()):
            branches = filter(membership.roles.is_branch, names)
            closing = (self._close_after_expiry(name, removal) for name in branches)
        else:
            closing = (self._close_for(name, removal) for name in names)
        await run_concurrently("signers", closing)
        await membership.commit(removal.settlement())

    async def _close_after_expiry(self, branch: str, removal: PersonRemoval) -> None:
        context = self._context
        request = CertifiedRequest(datacenter=branch, name=removal.name, at_ns=removal.at_ns)
        backoff = Backoff(RETRY_S, EXPIRY_RETRY_S_MAX)
        while (identities := await self._request(request)) is None:
            if context.unix_ns() > removal.at_ns + EXPIRY_WAIT_S * 10**9:
                return
            await backoff.wait()
        named = set(identities) - {WILDCARD, ""}
        if len(named) > IDENTITIES_MAX or any(len(name) > NAME_CHARS_MAX for name in named):
            named = {""}
        cutoff = partial(
            removal.cutoff_of_branch, branch, context.membership.roles.incarnation(branch)
        )
        await context.membership.commit(*map(cutoff, sorted(named)))

    def _may_sign(self, site: str) -> bool:
        """Returns False if all servers of a site are known to run Consul, which signs for no person.

        The release of a server is unknown if only the membership record lists it.
        """
        servers = self._router.servers(site)
        return not servers or any(row.is_listed or row.has(Capability.PEOPLE) for row in servers)

    async def _close_for(self, site: str, removal: PersonRemoval) -> None:
        """Commits the cutoffs for one site. A branch's response can close only its own connections."""
        if not (identities := await self._identities_at(site, removal)):
            return
        membership = self._context.membership
        if membership.roles.is_branch(site):
            incarnation = membership.roles.incarnation(site)
            await membership.commit(removal.cutoff_of_branch(site, incarnation))
        else:
            await membership.commit(*map(removal.cutoff_of_service, identities))

    async def _identities_at(self, site: str, removal: PersonRemoval) -> tuple[str, ...]:
        """Returns the identities for which a site has signed her leaves, or `*` if it does not say."""
        request = CertifiedRequest(datacenter=site, name=removal.name, at_ns=removal.at_ns)
        with suppress(TimeoutError):
            async with asyncio.timeout(CONFIRMATION_S):
                while (identities := await self._request(request)) is None:  # noqa: ASYNC110 - it is remote
                    await asyncio.sleep(RETRY_S)
                return identities
        log.warning(
            "a site has not confirmed the removal of a person, so all connections for which it may have"
            " signed are closed: datacenter=%s name=%s",
            site,
            removal.name,
        )
        return (WILDCARD,)

    async def _request(self, request: CertifiedRequest) -> tuple[str, ...] | None:
        """Returns None if the call fails, or if the site could still sign for her."""
        try:
            response = await self._context.call_datacenter(
                methods.PEOPLE_CERTIFIED, request.datacenter, request
            )
        except UnknownMethodError:
            return ()  # A site with a server of Consul signs for no person.
        except ProconsulError:
            return None
        return response.identities if response.is_final else None


def removed_people(context: ServerContext, router: Router, sites: SiteRoster) -> Subsystem:
    """Returns the subsystem. Its routine runs only with the managed CA, since people's leaves need that."""
    settle = _RemovalSettler(context, router, sites).settle_forever
    routines = {"removed-people": settle} if context.config.agent_ca.enabled else {}
    return Subsystem([], primary_routines=routines)
