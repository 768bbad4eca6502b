"""A primary's journal of the access that it took away, for its return after a forced promotion.

It has the deleted tokens and allowing sources, the removed devices and their ports, and the members that left
a group which intentions name.

A row that a former primary lacks proves no deletion, since its disk may be older than the row. So the leader
compares the rows before and after each command, and commits the deletions before it responds. A primary that
was promoted by force also records the sources and devices that it writes. They share the index of their
entry, which therefore cannot tell which of them has changed.

The journal keeps about `PAGES * PAGE_CHANGES` changes. `federation.primary.promotion.deletions` reads it.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Set
from typing import TYPE_CHECKING, Any, NamedTuple

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import decode, is_nil
from proconsul.domain.catalog.validate import is_uuid
from proconsul.domain.federation import deletions as d
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.kinds import (
    DATACENTER_GROUP,
    DEVICES,
    SERVICE_INTENTIONS,
    DevicesConfigEntry,
)
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions.types import Intention, IntentionRequest
from proconsul.server.sites.groups import naming_group
from proconsul.state.intentions import Stored
from proconsul.state.store import Store
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext

log = logging.getLogger("proconsul.federation")


class RowsBefore(NamedTuple):
    """What a command may delete or change."""

    tokens: list[ACLToken]
    sources: dict[str, Stored]
    """By destination."""
    members: Set[d.AccessKey] = frozenset()
    devices: tuple[DevicesConfigEntry, ...] = ()


class AccessJournal:
    """Writes the journal. `ServerContext.apply` calls `observe` before each command, and then `record`."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._pending: list[d.AccessChange] = []

    def observe(self, type_: MessageType, request: Any) -> RowsBefore | None:
        """Returns the rows that a command concerns, or None if there is nothing to record."""
        store = self._context.store
        if type_ is MessageType.ACL_TOKEN_DELETE:
            now_ns = self._context.unix_ns()
            accessors = filter(is_uuid, request.token_ids or ())
            found = (store.acl.token_by_accessor(accessor).value for accessor in accessors)
            tokens = [row for row in found if row and not (row.local or row.is_expired(now_ns))]
            return RowsBefore(tokens, {}) if tokens and self._has_successor() else None
        names = set(map(go_lower, _destinations(store, type_, request)))
        members = {
            member
            for name in _entry_names(type_, request, DATACENTER_GROUP)
            if naming_group(name, store.tables.intention_entries())
            for member in d.members_of(store.config_entries.group(name))
        }
        devices = tuple(map(store.config_entries.devices, _entry_names(type_, request, DEVICES)))
        if not ((names or members or devices) and self._has_successor()):
            return None
        sources = {name: store.intentions.stored_to(name) for name in sorted(names)}
        return RowsBefore([], sources, members, devices)

    def _has_successor(self) -> bool:
        """Returns True in a primary whose role another datacenter could take."""
        context = self._context
        roles = context.membership.roles
        others = (
            name for name in context.store.tables.federation_states if name != context.datacenter
        )
        return (
            context.config.identity.is_primary
            and not all(map(roles.is_branch, others))
            and context.raft_servers().has(Capability.ROLE_EXCHANGE)
        )

    async def record(self, before: RowsBefore) -> None:
        """Commits what has changed since `observe`. Concurrent calls share one commit.

        A failure is only logged, because the command itself has succeeded.
        """
        if not (changes := list(self._changes(before))):
            return
        self._pending += changes
        try:
            async with self._context.exclusively(d.JOURNAL):
                while self._pending:
                    await self._fill_page()
        except ProconsulError as error:
            self._pending.clear()
            log.warning("cannot record a deletion for a forced promotion: error=%s", error)

    def _changes(self, before: RowsBefore) -> Iterator[d.AccessChange]:
        context = self._context
        latest = context.membership.roles.latest
        term = latest.epoch, context.recovered_ms
        for token in before.tokens:
            if context.store.acl.token_by_accessor(token.accessor_id).value is None:
                yield d.AccessChange(d.AccessKey.of(token), True, d.created_ns(token), *term)
        for key in sorted(before.members, key=scope_of):
            if not is_covered(context.store, key, is_branch=context.membership.roles.is_branch):
                yield d.AccessChange(key, True, 0, *term)
        for earlier in before.devices:
            present = context.store.config_entries.devices(earlier.name)
            for key in d.missing_ports(earlier, present):
                yield d.AccessChange(key, True, 0, *term)
            for key in d.missing_ports(present, earlier) if latest.forced else ():
                yield d.AccessChange(key, False, 0, *term)
        for destination, stored in before.sources.items():
            later = context.store.intentions.stored_to(destination)
            old, new = map(_allowing, stored.differences(later))
            for key, row in old.items():
                if key not in new:
                    yield d.AccessChange(key, True, d.created_ns(row), *term)
            for key, row in new.items() if latest.forced else ():
                if key not in old or _content(old[key]) != _content(row):
                    yield d.AccessChange(key, False, 0, *term)

    async def _fill_page(self) -> None:
        metadata = self._context.store.metadata
        newest = max(_page_ids(), key=lambda name: metadata.row(d.JOURNAL.key(name)).modify_index)
        page = metadata.get(d.JOURNAL, newest).value or d.JournalPage()
        if len(page.changes) >= d.PAGE_CHANGES:
            page = d.JournalPage(page.number + 1)
        capacity = d.PAGE_CHANGES - len(page.changes)
        page = d.JournalPage(page.number, (*page.changes, *self._pending[:capacity]))
        del self._pending[:capacity]
        await self._context.put_record(d.JOURNAL, page, str(page.number % d.PAGES))


def pages(store: Store) -> list[d.JournalPage]:
    """Returns the pages of this datacenter's journal, the oldest first."""
    found = (store.metadata.get(d.JOURNAL, name).value for name in _page_ids())
    return sorted(filter(None, found), key=lambda page: page.number)


def is_covered(store: Store, member: d.AccessKey, *, is_branch: Callable[[str], bool]) -> bool:
    """Returns True if a group includes a datacenter, by its name or otherwise."""
    scope = scope_of(member)
    group = store.config_entries.group(scope.group)
    return group is not None and group.includes(
        scope.datacenter, is_branch=is_branch(scope.datacenter)
    )


def _page_ids() -> Iterator[str]:
    return map(str, range(d.PAGES))


def _allowing(sources: Iterable[Intention]) -> dict[d.AccessKey, Intention]:
    return {d.AccessKey.of(row): row for row in sources if d.has_allow_action(row)}


def _content(source: Intention) -> object:
    return source.action, source.permissions or None, source.jwt, source.description


def _entry_names(type_: MessageType, request: Any, kind: str) -> list[str]:
    """Returns the names of the config entries of one kind that a command changes."""
    if type_ in (MessageType.CONFIG_ENTRY, MessageType.SERVICE_INTENTIONS):
        return [request.entry.name] if kind == request.entry.KIND else []
    changes = request.changes if type_ is MessageType.ENTRY_TRANSACTION else ()
    return [row.name for row in changes if row.kind == kind]


def _destinations(store: Store, type_: MessageType, request: Any) -> Iterator[str]:
    """Yields the names of the services whose intentions a command changes."""
    yield from _entry_names(type_, request, SERVICE_INTENTIONS)
    rows: Iterable[IntentionRequest]
    match type_:
        case MessageType.INTENTION:
            rows = (request,)
        case MessageType.TXN:
            encoded = (op.intention for op in request.ops or () if not is_nil(op.intention))
            rows = (decode(bytes(row), IntentionRequest) for row in encoded)
        case _:
            return
    for intention in filter(None, (row.intention for row in rows)):
        stored = store.intentions.get(intention.id).value if is_uuid(intention.id) else None
        yield (stored or intention).destination_name
