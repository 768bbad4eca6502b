"""The primary's side: it serves each site its view of entries, intentions and ACLs, and knows its position.

All state is in the leader's memory, and follows from the store. Sites say what they have in each request, so
nothing polls them. A primary that no site has asked does no work.

The leader numbers the states of a unit in sequence. A site reports only the digests of the trees that it has
committed, so the leader compares those with the site's view of a numbered state. A change has arrived once
the digests have matched for its state or a later one. For example, for a change that has made state 7:

    the site's digests equal its view of                          progress
    state 6, which differs from its view of 7                     BEHIND
    state 6 and state 7, since the change is outside its view     ARRIVED
    state 8, while the primary is at state 9                      ARRIVED

Positions are lost when the leader changes. A site is `UNREPORTED` until its first request to the new one.

A report counts for later states only until the site is sent another state. Otherwise the deletion of a new
token would seem to have arrived in a site that has stored the token and then lost its link. A site that lacks
an earlier change counts as behind, even if the latest change is outside its view.

A primary without a mesh or without ACLs serves a branch the rows that it has stored. Without ACLs, it serves
full members no ACLs, because it cannot tell who may read their secrets. A full member may have joined after
the write of a restriction that it cannot store. It then gets only ACLs, from which it drops unknown fields,
and a critical finding names the row.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from copy import replace
from enum import Enum, auto
from functools import partial
from hashlib import sha256
from typing import NamedTuple

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD, announced_by
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import is_nil
from proconsul.domain.errors import (
    AclDisabledError,
    DomainError,
    NoLeaderError,
    PermissionDeniedError,
)
from proconsul.domain.federation.sync import (
    HASH_BYTES,
    ChangesResponse,
    RowKind,
    UnitChangesRequest,
)
from proconsul.federation.sync.acl_rows import ACL_TABLES, AclReader
from proconsul.federation.sync.config_rows import ConfigReader
from proconsul.federation.sync.feed import Feed, Offer
from proconsul.federation.sync.reduction import ReducedTable, as_release
from proconsul.federation.sync.source import UnitReader, UnitSource, UnitState
from proconsul.federation.sync.views import SiteKey, SiteView
from proconsul.rpc.blocking import next_change
from proconsul.rpc.table import Call
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.server.replication.replicator import CANNOT_STORE
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

RESPONSE_BYTES = 64 << 10
"""The deletion of a token waits for up to three responses. Each takes half a second at 1 Mbit/s."""
QUIET_S = 0.1
"""Changes of entries and intentions that are closer together than this reach a site's proxies together."""

CONFIG_KINDS = (RowKind.ENTRIES, RowKind.INTENTIONS, RowKind.DIRECTORIES)
_MAY_READ: Mapping[RowKind, Callable[[Authorizer], bool]] = {
    RowKind.ENTRIES: lambda acl: acl.acl_write() and acl.mesh_read() and acl.reads_all("service"),
    RowKind.INTENTIONS: lambda acl: acl.reads_all("intention"),
    RowKind.DIRECTORIES: lambda acl: acl.acl_write(),
    RowKind.POLICIES: lambda acl: acl.acl_read(),
    RowKind.ROLES: lambda acl: acl.acl_read(),
    RowKind.TOKENS: lambda acl: acl.acl_write(),
}
"""The permissions that a full member's token needs. Responses are never filtered, so a site knows
that a missing row was deleted."""


class SiteProgress(Enum):
    """What the primary knows about a change in one site."""

    ARRIVED = auto()
    """The site has committed its view of that state, or of a later one."""
    BEHIND = auto()
    """It lacks this change or an earlier one."""
    INCOMPLETE = auto()
    """It has committed that state, but could not store some row."""
    NOT_COPIED = auto()
    """It does not replicate this kind."""
    UNREPORTED = auto()
    """It has not told this leader what it has. It may use lists, or be away."""


class _Position(Struct):
    """What a site has last reported."""

    stored: dict[RowKind, str]
    """The digest of each kind that it copies."""
    readable: Capability
    """The capabilities that all its servers have."""
    is_incomplete: bool
    is_current: bool
    """False once the site may commit another state. Equal digests then prove nothing about later states: the
    primary may have deleted a token that the site has stored since its report."""
    sequence: int = 0
    """The number of the latest state whose view the site is known to have committed."""
    compared: int = 0
    """The number of the latest state with which `stored` was compared. `sequence <= compared`."""

    def note(self, offer: Offer | None) -> None:
        """Advances to the state of an offer, if the site has stored exactly that."""
        if offer is None:
            return
        self.compared = max(self.compared, offer.sequence)
        if [row.tree.digest for row in offer.trees] == list(self.stored.values()):
            self.sequence = max(self.sequence, offer.sequence)


class _Unit:
    """The rows that arrive together, during one term of leadership."""

    def __init__(self, context: ServerContext, reader: UnitReader, quiet_s: float) -> None:
        self._context = context
        self._source = UnitSource(context.store, reader)
        self.feed = Feed(context, RESPONSE_BYTES, quiet_s)
        self.positions: dict[SiteKey, _Position] = {}
        self._views: dict[SiteKey | None, SiteView] = {}
        """Full members share theirs, under None."""
        self._reductions: dict[tuple[RowKind, Capability], ReducedTable] = {}
        self._building = asyncio.Lock()
        self._sequence = 0
        self.is_requested = asyncio.Event()
        self.has_ended = False

    async def follow_store(self) -> None:
        await self.is_requested.wait()
        while True:
            watch = self._source.watch()
            await self.refresh()
            await next_change((watch,))

    async def follow_membership(self) -> None:
        """The views of branches also depend on the record."""
        membership = self._context.membership
        await self.is_requested.wait()
        while True:
            record = membership.current
            await self.refresh()
            for site in {*self.positions, *filter(None, self._views)}:
                if site != _site(self._context, site.name):  # It was confined, or has left.
                    self.positions.pop(site, None)
                    self._views.pop(site, None)
            await membership.next_change(record)

    def _view(self, site: SiteKey) -> SiteView:
        branch = site if site.is_branch else None
        if branch not in self._views:
            self._views[branch] = SiteView(branch, self._building)
        return self._views[branch]

    async def refresh(self) -> UnitState:
        """Returns the present rows. Raises `ProconsulError` unless this server may serve them."""
        context = self._context
        self.is_requested.set()
        state = await self._source.refresh()
        if not context.config.identity.is_primary:
            raise DomainError(f"{context.datacenter} is not the primary")
        if self.has_ended or not context.is_leader:
            raise NoLeaderError
        if state.sequence > self._sequence:
            self._sequence = state.sequence
            self.feed.wake()
        return state

    async def offer(self, site: SiteKey, kinds: Sequence[RowKind], readable: Capability) -> Offer:
        """Returns a site's view of the present state, with one tree for each kind.

        `readable` has the capabilities of all its servers. Raises the errors of `refresh`, and `DomainError`
        if it is a full member that would ignore a restriction.
        """
        view = self._view(site)
        async with view.updating:
            state = await self.refresh()
            if not site.is_branch:
                _require_readable(site.name, state, kinds, readable)
            trees = [
                await view.tree(kind, state, self._reduction(site, kind, readable))
                for kind in kinds
            ]
        digests = "".join(row.tree.digest for row in trees)
        tag = sha256(digests.encode()).hexdigest()[: 2 * HASH_BYTES]
        return Offer(tag, state.index, trees, state.sequence, readable)

    def _reduction(self, site: SiteKey, kind: RowKind, readable: Capability) -> ReducedTable | None:
        if not site.is_branch or readable == THIS_BUILD.capabilities:
            return None
        if (kind, readable) not in self._reductions:
            self._reductions[kind, readable] = ReducedTable(kind, readable)
        return self._reductions[kind, readable]


def _require_readable(
    site: str, state: UnitState, kinds: Sequence[RowKind], readable: Capability
) -> None:
    """The primary refuses such a write, but only if it knows the servers of the site at that moment."""
    prefixes = tuple(kind.prefix for kind in kinds)
    for key, needs in state.needs.items():
        if needs not in readable and key.startswith(prefixes):
            row = key.replace("\0", "/").rstrip("/")
            raise DomainError(
                f"a server of {site} {CANNOT_STORE} {go_quote(row)}, so it gets no entries or intentions: "
                f"upgrade the servers of {site}, or undo that change in the primary"
            )


async def _until_deposed(loop: Callable[[], Awaitable[None]]) -> None:
    """Runs a loop, and returns quietly if it notices the loss of leadership before it is cancelled."""
    with suppress(DomainError, NoLeaderError):
        await loop()


def _site(context: ServerContext, name: str) -> SiteKey:
    roles = context.membership.roles
    return SiteKey(name, roles.incarnation(name), name in roles.branches)


class Mark(NamedTuple):
    """A state of the primary, for `ChangePublisher.progress`."""

    kind: RowKind
    unit: _Unit
    sequence: int


class ChangePublisher:
    """Serves `Replication.Changes` on the primary's leader."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self.progressed = Signal()
        """Fires when a site reports its position, and when the term of this leader ends."""
        self._config, self._acls = self._new_units()

    def _new_units(self) -> tuple[_Unit, _Unit]:
        context = self._context
        return (
            _Unit(context, ConfigReader(context, serves_branches=True), QUIET_S),
            _Unit(context, AclReader(context, serves_branches=True), quiet_s=0.0),
        )

    def _unit_of(self, kind: RowKind) -> _Unit:
        return self._config if kind in CONFIG_KINDS else self._acls

    async def follow(self) -> None:
        """Wakes the waiting sites after each change, until it is cancelled."""
        try:
            async with TaskScope("publisher") as scope:
                for name, unit in (("config", self._config), ("acl", self._acls)):
                    _ = scope.supervise(f"{name}-store", partial(_until_deposed, unit.follow_store))
                    _ = scope.supervise(
                        f"{name}-record", partial(_until_deposed, unit.follow_membership)
                    )
                await asyncio.Event().wait()
        finally:
            for unit in (self._config, self._acls):
                unit.has_ended = True
                unit.feed.reset()
            self._config, self._acls = self._new_units()
            self.progressed.fire()

    async def changes(self, request: UnitChangesRequest, call: Call) -> ChangesResponse:
        """`Replication.Changes`: returns the rows that a site lacks, and records its position.

        If a full member's token may not read all rows, the response has only a `refusal`, and the site uses
        lists. Raises `RequestError`, `PermissionDeniedError`, `AclDisabledError`, `NoLeaderError`, or
        `DomainError`.
        """
        context = self._context
        if request.require_consistent:
            await context.consistent_read()
        kinds = _kinds_of(request)
        site = _site(context, call.branch or request.site)
        if site.is_branch != bool(call.branch):
            raise PermissionDeniedError(f"{site.name} is not known here in the role that it has")
        unit = self._unit_of(kinds[0])
        if not site.is_branch and (refusal := self._refusal(kinds, call.authorizer)):
            unit.positions.pop(site, None)  # Its last report is outdated once it copies lists.
            return ChangesResponse(refusal=refusal.reason)
        if not request.known:
            return ChangesResponse()
        position = self._note_position(unit, site, request, kinds)

        async def present() -> Offer:
            offer = await unit.offer(site, kinds, position.readable)
            before = position.sequence
            if position.is_current:
                position.note(offer)
            if position.sequence > before:
                self.progressed.fire()
            return offer

        response = await unit.feed.respond(site, request, present)
        shares = response.shares or []
        if shares:
            position.is_current = False
        is_long = request.target or not all(is_nil(row.raw_digests) for row in shares)
        if RowKind.TOKENS in kinds and is_long:
            live = await unit.offer(site, [RowKind.LIVE_TOKENS], position.readable)
            return replace(response, shares=unit.feed.changes_of(live.trees, request) + shares)
        return response

    def _refusal(self, kinds: Sequence[RowKind], authorizer: Authorizer) -> Refusal | None:
        """Checks a full member's token. A branch needs none, since its certificate proves its name."""
        if kinds[0] in ACL_TABLES and not self._context.config.acl.enabled:
            raise AclDisabledError  # Every caller would be authorized to read the stored secrets.
        for kind in kinds:
            if not _MAY_READ[kind](authorizer):
                return Refusal(f"the replication token may not read all {kind}")
        return None

    def _note_position(
        self, unit: _Unit, site: SiteKey, request: UnitChangesRequest, kinds: Sequence[RowKind]
    ) -> _Position:
        digests = {row.prefix: row.stored for row in request.known or ()}
        stored = {kind: digests.get(kind.prefix, "") for kind in kinds}
        readable = as_release(announced_by(request.capabilities))
        position = _Position(stored, readable, request.is_incomplete, is_current=bool(request.tag))
        earlier = unit.positions.get(site)
        if earlier and earlier.stored == stored:
            position.sequence = position.compared = earlier.sequence
        # Under constant writes, a site never has the present state, but it has the one that was last sent.
        position.note(unit.feed.last_sent(site))
        unit.positions[site] = position
        self.progressed.fire()
        return position

    def has_stated(self, datacenter: str, needed: Capability) -> bool:
        """Returns True if a site has told this leader that all its servers have a capability.

        A branch announces none in gossip, so this is all that the primary knows of its release.
        """
        site = _site(self._context, datacenter)
        known = [row for unit in (self._config, self._acls) if (row := unit.positions.get(site))]
        return bool(known) and all(needed in row.readable for row in known)

    async def mark(self, kind: RowKind) -> Mark:
        """Returns the present state of a kind. Raises `ProconsulError` except on the primary's leader."""
        await self._context.consistent_read()
        unit = self._unit_of(kind)
        return Mark(kind, unit, (await unit.refresh()).sequence)

    async def progress(self, site: str, mark: Mark) -> SiteProgress:
        """Returns whether a site has its view of a marked state. Raises `ProconsulError` in a later term."""
        key = _site(self._context, site)
        if mark.unit.has_ended:
            raise NoLeaderError
        if (position := mark.unit.positions.get(key)) is None:
            return SiteProgress.UNREPORTED
        if mark.kind not in position.stored:
            return SiteProgress.NOT_COPIED
        # An absent branch counts if its view is unchanged. A full member may have gone over to lists
        # unnoticed, so it counts only by its waiting request.
        if key.is_branch and position.is_current and position.compared < mark.sequence:
            offer = await mark.unit.offer(key, list(position.stored), position.readable)
            position.note(offer if position.is_current else None)
        if position.sequence < mark.sequence:
            return SiteProgress.BEHIND
        return SiteProgress.INCOMPLETE if position.is_incomplete else SiteProgress.ARRIVED


def _kinds_of(request: UnitChangesRequest) -> list[RowKind]:
    """Raises `RequestError` unless the request names kinds of one unit."""
    named = set(request.kinds or ())
    for unit in (CONFIG_KINDS, ACL_TABLES):
        if named and named.issubset(unit):
            return [kind for kind in unit if kind in named]
    raise RequestError("Kinds must name either entries and intentions, or ACLs")
