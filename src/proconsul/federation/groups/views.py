"""The reads of groups that a server keeps current, their indexes, and when they end.

A *subject* is a read without its options, such as the instances of `web`. A *view* follows one subject in one
group with one token, and has a *follower* for each member. Requests with different tags, filters or orders
use the same view, so they cost the members nothing. Groups with a common member share its followers.

A view's index is a counter of this server, which starts at a random number above 2^40. So an index from
another process almost surely differs. A query with a lower one returns immediately, and one with a higher
index after half a second. A sum of the members' indexes could stay equal after a restore. A hash would often
fall, and clients would then start again from 0.

Only servers have views of groups. On client agents, each would subscribe across the WAN, and Consul's agents
would get nothing.
"""

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Iterator
from contextvars import Context
from dataclasses import dataclass, field
from itertools import count
from typing import Any, NamedTuple

from proconsul.domain.base import encode
from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.domain.mesh.config_entries.kinds import WILDCARD, DatacenterGroupConfigEntry
from proconsul.federation.groups.follower import MemberFollower, MemberLink, MemberRoutes
from proconsul.federation.groups.rows import GroupSubject
from proconsul.rpc.blocking import next_change
from proconsul.runtime.budget import ByteBudget
from proconsul.runtime.clients import BusyError, client
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.wakeup import Signal
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.util.errors import ProconsulError
from proconsul.util.synchronous import WOULD_WAIT, run_synchronously

IDLE_S = 120.0
"""A view ends once nobody has asked for this long. Programs that poll must find its last known rows."""
SWEEP_S = 1.0
BYTES_MAX = 1 << 30
"""The memory of all views and rows. No client gets more than remains free, which leaves some for others."""
VIEWS_SHARE = 3
"""A client gets a new view only while this many times its use remains free, so that its rows can grow."""
FOLLOWER_BYTES = 8 << 10
VIEW_BYTES_MIN = 128 << 10
"""This limits the views to 8,192, and with them the queries that wait in any one member."""
BRANCH_VIEW_BYTES = 1 << 20
"""This limits the views in a branch to 1,024. Each uses one of the 2,048 lookups that the branch may have in
flight at a member's server, and its proxies need those too."""
SUBJECT_BYTES_MAX = 4096
FIRST_INDEXES = range(1 << 40, 1 << 52)
"""A server counts from a random index, so that no other server or process uses the same ones. JavaScript
can represent all of them."""

type Grants = tuple[object, ...] | None
"""The ACL rows on which a token's permissions depend in any datacenter. None if they are not known."""


class GroupMember(NamedTuple):
    """A datacenter in a group."""

    name: str
    incarnation: int
    services: frozenset[str] | None
    """The only services that it contributes if it is a branch. None for a full member."""


class GroupView:
    """The followers behind one read. `index` grows whenever a response to that read may have changed."""

    def __init__(self, subject: GroupSubject, indexes: Iterator[int]) -> None:
        self.subject = subject
        self._indexes = indexes
        self.index = next(indexes)
        self.members: tuple[GroupMember, ...] | None = None
        """All members of the group, as the same object while they are the same."""
        self.followers: dict[GroupMember, MemberFollower] = {}
        """Only for the members that the subject concerns."""
        self.keeps_rows = True
        """False if the token cannot be verified, and so gets no last known rows."""
        self.is_loading = False
        self.owner = client.get()
        self.size = 0
        self.waiters = 0
        self._changed = Signal()
        self.read_at = asyncio.get_running_loop().time()

    def note_change(self) -> None:
        """Raises the index. Waiters are woken once no member is still expected to respond."""
        self.index = next(self._indexes)
        self.is_loading = any(follower.is_loading for follower in self.followers.values())
        if not self.is_loading:
            self._changed.fire()

    async def wait(self, timeout_s: float | None) -> None:
        """Returns after a change or the timeout. Many waiters continue a few at a time."""
        self.waiters += 1
        try:
            await self._changed.wait(timeout_s)
        finally:
            self.waiters -= 1
            self.read_at = asyncio.get_running_loop().time()
        await checkpoint()


@dataclass(slots=True)
class _Reader:
    """All that was fetched with one token. It is discarded when `grants` change."""

    token: str
    grants: Grants
    views: dict[tuple[str, Hashable], GroupView] = field(default_factory=dict)
    followers: dict[Hashable, MemberFollower] = field(default_factory=dict)


class GroupViews:
    """All views of a server. Without any, it has no task and no timer."""

    def __init__(
        self,
        context: ServerContext,
        routes: MemberRoutes,
        grants_of: Callable[[str], Coroutine[Any, Any, Grants]],
    ) -> None:
        self._context = context
        self._routes = routes
        self._grants_of = grants_of
        self.indexes = count(context.rng.randrange(FIRST_INDEXES.start, FIRST_INDEXES.stop))
        self._readers: dict[str, _Reader] = {}
        self._links: dict[str, MemberLink] = {}
        self._members: dict[str, tuple[object, tuple[GroupMember, ...]]] = {}
        """By group: what its members were computed from, and the result."""
        self._memory = ByteBudget[Hashable](BYTES_MAX)
        self._is_full = False
        self._is_sweeping = False

    @property
    def follower_count(self) -> int:
        return sum(link.followers for link in self._links.values())

    async def current(self, group: str, subject: GroupSubject, token: str) -> GroupView:
        """Returns the view for the token's present permissions, once each member has responded or failed.

        Raises `NoPathToDatacenterError` if the group is gone, `BusyError`, and the token's errors.
        """
        encoded = encode(subject.request)
        if len(encoded) + len(token) > SUBJECT_BYTES_MAX:
            raise RequestError(f"a request to a group may have at most {SUBJECT_BYTES_MAX} bytes")
        while True:
            grants = await self._grants_of(token)
            view = self._view(
                self._reader(token, grants), (group, (subject.method, encoded)), subject
            )
            if not view.is_loading:
                return view
            await view.wait(None)

    def _reader(self, token: str, grants: Grants) -> _Reader:
        if self._routes.scope.closed:
            raise BusyError
        reader = self._readers.setdefault(token, _Reader(token, grants))
        self._regrant(reader, grants)
        if not self._is_sweeping:
            self._is_sweeping = True
            _ = Context().run(self._routes.scope.supervise, "unused groups", self._sweep)
        return reader

    def _regrant(self, reader: _Reader, grants: Grants) -> None:
        if reader.grants != grants:
            reader.grants = grants
            for key in list(reader.views):
                self._close(reader, key)

    def _view(self, reader: _Reader, key: tuple[str, Hashable], subject: GroupSubject) -> GroupView:
        if (members := self._members_of(key[0])) is None:
            raise NoPathToDatacenterError(f"{key[0]} is no longer a group of datacenters")
        if (view := reader.views.get(key)) is None:
            view = GroupView(subject, self.indexes)
            view.keeps_rows = reader.grants is not None
            least = BRANCH_VIEW_BYTES if self._context.is_branch else VIEW_BYTES_MIN
            view.size = max(least, FOLLOWER_BYTES * len(members))
            if VIEWS_SHARE * self._memory.held(view.owner) >= self._memory.free:
                self._is_full = True
                raise BusyError
            self._memory.add(view.owner, view.size)
            reader.views[key] = view
        view.read_at = asyncio.get_running_loop().time()
        self._follow(reader, key, members)
        return view

    def _members_of(self, group: str) -> tuple[GroupMember, ...] | None:
        """Returns the members by name, or None if there is no such group."""
        groups = self._context.groups
        if (entry := groups.find(group)) is None:
            self._members.pop(group, None)
            return None
        sources = entry, groups.datacenters(), self._context.membership.roles
        known_sources, known = self._members.get(group, (None, ()))
        if sources != known_sources:
            members = tuple(self._choose(entry))
            known = known if members == known else members
        self._members[group] = sources, known
        return known

    def _choose(self, entry: DatacenterGroupConfigEntry) -> Iterator[GroupMember]:
        """A named datacenter that has never joined is a member too, so that responses name it as missing."""
        groups = self._context.groups
        roles = self._context.membership.roles
        names = groups.datacenters().union(entry.datacenters or ()) - roles.removed - {WILDCARD}
        for name in sorted(names):
            is_branch = roles.is_branch(name)
            if entry.includes(name, is_branch=is_branch) and not groups.find(name):
                services = frozenset(entry.branch_services or ()) if is_branch else None
                yield GroupMember(name, roles.incarnation(name), services)

    def _follow(
        self, reader: _Reader, key: tuple[str, Hashable], members: tuple[GroupMember, ...]
    ) -> None:
        """Makes a view follow exactly these members. Those that stay keep their followers."""
        view = reader.views[key]
        if view.members is members:
            return
        view.members = members
        before = view.followers
        view.followers = {}
        for member in members:
            if member.services is None or view.subject.concerns(member.services):
                follower = self._follower(reader, member, key[1], view.subject)
                follower.listeners[view.note_change] = None
                view.followers[member] = follower
        kept = set(view.followers.values())
        for member, follower in before.items():
            if follower not in kept:
                del follower.listeners[view.note_change]
                self._release(reader, member, key[1])
        view.note_change()

    def _follower(
        self, reader: _Reader, member: GroupMember, subject_key: Hashable, subject: GroupSubject
    ) -> MemberFollower:
        key = member.name, member.incarnation, subject_key
        if key not in reader.followers:
            if member.name not in self._links:
                self._links[member.name] = MemberLink(member.name, self._context, self._routes)
            reader.followers[key] = MemberFollower(
                self._links[member.name], subject, reader.token, self._memory, self._routes.scope
            )
        return reader.followers[key]

    def _release(self, reader: _Reader, member: GroupMember, subject_key: Hashable) -> None:
        key = member.name, member.incarnation, subject_key
        if not (follower := reader.followers[key]).listeners:
            del reader.followers[key]
            follower.stop()
            if not follower.link.followers:
                del self._links[member.name]

    def _close(self, reader: _Reader, key: tuple[str, Hashable]) -> None:
        """Closes a view. Its waiters wake up, and ask for it again."""
        view = reader.views[key]
        view.members = None
        self._follow(reader, key, ())
        self._memory.add(view.owner, -view.size)
        del reader.views[key]

    async def _sweep(self) -> None:
        """Applies changes of entries, datacenters and tokens to the views, and ends the unused ones."""
        entries = self._context.store.config_entries
        while self._readers:
            await next_change([entries.all_of_type(DatacenterGroupConfigEntry).watch], SWEEP_S)
            was_full, self._is_full = self._is_full, False
            for reader in list(self._readers.values()):
                await checkpoint()
                self._review(reader, was_full=was_full)
        self._members.clear()
        self._is_sweeping = False

    def _review(self, reader: _Reader, *, was_full: bool) -> None:
        """Updates the views of one token, and closes the unused ones.

        `was_full` says that a new view was refused for lack of memory. Views without waiters and without rows
        are then closed before `IDLE_S`, because a client can ask for any number of invented names.
        """
        try:
            if (grants := run_synchronously(self._grants_of(reader.token))) is not WOULD_WAIT:
                self._regrant(reader, grants)
        except ProconsulError:
            self._regrant(reader, None)
        now = asyncio.get_running_loop().time()
        groups = {name: self._members_of(name) for name in {group for group, _ in reader.views}}
        for key, view in list(reader.views.items()):
            members = groups[key[0]]
            is_expendable = was_full and not any(
                follower.last and follower.last.rows for follower in view.followers.values()
            )
            is_unused = not view.waiters and (is_expendable or now > view.read_at + IDLE_S)
            if members is None or is_unused:
                self._close(reader, key)
            else:
                self._follow(reader, key, members)
        if not reader.views:
            del self._readers[reader.token]
