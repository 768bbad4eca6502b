"""Finds out which branches have to know each other (docs/design/tunnels.md).

If every branch had the rows of all others, each new branch would cost work in all of them. But a full member
cannot tell which branches call each other, because an intention does not name the datacenter of its
destination. So each branch reports its *interest* whenever it exchanges the membership record. That has the
*related* datacenters, which it calls or which may call it, and the *known* ones, of which it has any row.

A full member leaves another branch out of a view only if neither of the two needs the other. A branch that
knows another one goes on getting its rows, so that it never misses a revocation:

    the latest reports                         shop1 gets the rows of shop2
    shop1 names shop2 as related               yes
    shop2 names shop1 as related               yes
    either names all branches as related       yes
    shop1 names shop2 as known                 yes
    only shop2 names shop1 as known            no
    neither names the other                    no

A branch whose exchange has no report counts as related to all. Reports are only in memory, and grant no
permission. A branch that lies learns of more branches, but can call none of them because of that.
"""

import asyncio
from collections.abc import Callable, Iterable

from proconsul.domain.catalog import types as c
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.unrelated_branches import known_datacenters, omissible
from proconsul.domain.mesh.intentions.types import WILDCARD, Intention
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.federation.membership.protocol import NAMES_MAX, Interest
from proconsul.rpc.blocking import next_change
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.util.gocase import go_lower
from proconsul.util.steps import map_rows

SCAN_INTERVAL_S = 0.5
RELATED_CHARS_MAX = 16 << 10
"""A branch with a longer list asks for all others, so that its hello stays small."""
_EVERYBODY = Interest(related=(ALL_BRANCHES,))


class Interests:
    """Keeps a branch's own interest. In a full member, it keeps the latest report of each branch."""

    def __init__(
        self, context: ServerContext, on_change: Callable[[set[str] | None], None]
    ) -> None:
        """`on_change` gets the datacenters that need an exchange, or None for all."""
        self._context = context
        self._on_change = on_change
        self._related: tuple[str, ...] = ()
        self._wanted: dict[str, frozenset[str]] = {}
        self._known: dict[str, frozenset[str]] = {}
        context.membership.forget_removed_in(self._wanted, self._known)

    def own(self) -> Interest | None:
        """Returns our report, or None in a full member."""
        if not self._context.is_branch:
            return None
        known = known_datacenters(self._context.membership.current)
        return Interest(self._related, tuple(sorted(known)[:NAMES_MAX]))

    def note(self, branch: str, interest: Interest | None) -> None:
        """Stores the report of an authenticated branch, in place of its previous one.

        An `interest` of None counts as related to all branches. If the report
        names further branches as related, exchanges begin with the sender, and with those of them that do not
        know it.
        """
        interest = interest or _EVERYBODY
        branches = self._context.membership.roles.branches
        wanted = frozenset(_bounded(interest.related))
        added = wanted.difference(self._wanted.get(branch, ()))
        self._wanted[branch] = wanted
        self._known[branch] = branches.intersection(interest.known)
        if others := branches if ALL_BRANCHES in added else branches & added:
            unaware = (name for name in others if branch not in self._known.get(name, ()))
            self._on_change({branch, *unaware})

    def unrelated_to(self, record: Membership, branch: str) -> frozenset[str]:
        """Returns the branches that we leave out of the view of `branch`.

        If we are a branch ourselves, we leave out none. A branch that was ever removed, or was ever a full
        member, is never left out.
        """
        wanted = self._wanted.get(branch, frozenset())
        if self._context.is_branch or ALL_BRANCHES in wanted:
            return frozenset()
        wanting = (
            name
            for name, theirs in self._wanted.items()
            if branch in theirs or ALL_BRANCHES in theirs
        )
        known = self._known.get(branch, ())
        return omissible(record.roles).difference([branch], known, wanted, wanting)

    async def follow(self) -> None:
        """Follows a branch's services and intentions until it is cancelled."""
        context = self._context
        store = context.store
        while not context.is_branch:
            await context.membership.next_change(context.membership.current)
        while True:
            watches = [store.catalog.version().watch, store.intentions.watch()]
            instances = await run_steps(store.catalog.service_dump())
            services = [row.service for row in instances.value]
            destinations = _served(services) or store.intentions.destinations()
            ranked = await run_steps(map_rows(list(destinations), store.intentions.to))
            intentions = (row for rows in ranked for row in rows.all)
            names = related_datacenters(services, intentions) - {context.datacenter}
            if (related := _bounded(tuple(sorted(names)))) != self._related:
                self._related = related
                self._on_change(None)
            await asyncio.sleep(SCAN_INTERVAL_S * (1 + len(services) / 1000))
            await next_change(watches)


def related_datacenters(services: list[c.NodeService], intentions: Iterable[Intention]) -> set[str]:
    """Returns the datacenters with which a branch may have calls, given its own services and all intentions.

    These are the datacenters that its proxies' upstreams name, and the source datacenters of the intentions
    for its services or for `*`. An intention that denies everything, or has no source datacenter, adds
    nothing. A terminating gateway counts as an instance of every service. The result may include
    `ALL_BRANCHES`.
    """
    names = _served(services)
    callers = (
        row.source_datacenter
        for row in intentions
        if row.source_datacenter and not row.denies_everything
        if names is None or go_lower(row.destination_name) in names
    )
    called = (upstream.datacenter for row in services for upstream in row.proxy.upstreams or ())
    return {*callers, *filter(None, called)}


def _served(services: list[c.NodeService]) -> set[str] | None:
    """Returns the destinations whose intentions concern these services, in lower case, or None for all."""
    if any(row.kind == c.TERMINATING_GATEWAY for row in services):
        return None
    return {
        WILDCARD,
        *(go_lower(name) for row in services for name in (row.service, c.mesh_name(row))),
    }


def _bounded(names: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the names, or the name for all branches if the list is too long for a report."""
    fits = len(names) <= NAMES_MAX and sum(map(len, names)) <= RELATED_CHARS_MAX
    return names if fits else _EVERYBODY.related
