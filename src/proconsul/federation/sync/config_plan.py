"""Decides how a site stores the primary's config entries, intentions and records of directories.

It stores them exactly, with three exceptions, none of which allows a call that the primary denies:

- A branch keeps the entries of its own `services add -protocol`, unless the primary's contradict them.
- A datacenter that has migrated its intentions turns single ones into entries (docs/design/envoy.md).
- Sources whose protocol or JWT provider the site lacks become denials.

For example, the primary allows `web => db` for the path `/admin`, but `db` has no HTTP protocol in this site.
The site then stores a denial of `web => db`, and reports it. Such rows keep differing from the received ones,
so each round evaluates them again. The denial ends once the site has the protocol.
"""

import logging
from collections.abc import Iterable
from copy import replace

from proconsul.domain.base import bytes_of, decode
from proconsul.domain.enrolment.grants import branch_mark
from proconsul.domain.federation.sync import RowKind
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.directories import (
    DIRECTORIES,
    DirectoryRecord,
    EntryClaim,
)
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.opaque import to_delete
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import as_entries, without_conditions
from proconsul.federation.sync.config_rows import (
    MIGRATED,
    ConfigReader,
    decode_entry,
    encode_entry,
    key_parts,
    row_key,
)
from proconsul.federation.sync.plan import Plan, PlannedCommand, TreeDifference
from proconsul.federation.sync.problems import denials_message, unsupported_message, warn_of_exports
from proconsul.federation.sync.tree import StoredTree
from proconsul.mesh.config_entries.own_protocols import overridden, override_warning
from proconsul.mesh.intentions.migration import migrate
from proconsul.server.context import ServerContext
from proconsul.state import intention_graph, records
from proconsul.state.config_entries import change_rank
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps

_FOR_ALL_INTENTIONS = (c.PROXY_DEFAULTS, c.JWT_PROVIDER)
"""A change of these kinds can affect the intentions of any destination."""


class ConfigPlanner:
    """The `UnitPlanner` for config entries and intentions. `reader` follows the site's own state."""

    def __init__(self, context: ServerContext, reader: ConfigReader) -> None:
        self._context = context
        self._reader = reader
        self._fitting: dict[EntryKey, c.ConfigEntry] = {}
        """The branch's own entries that the last plan has kept."""

    async def prepare(self, difference: TreeDifference, _token: str) -> bool:
        """Follows the primary's migration of intentions, which changes no decision."""
        received = difference.received.get(RowKind.INTENTIONS)
        if received and MIGRATED in received.rows:
            await migrate(self._context)
        return True

    def plan(self, difference: TreeDifference) -> Steps[Plan]:
        changes = _PlanBuilder(self._context, difference)
        self._fitting = yield from changes.add_entries(self._fitting)
        if RowKind.INTENTIONS in difference.received:
            yield from changes.add_intentions()
        changes.plan.commands.sort(key=_rank)
        yield from changes.add_directories()
        return changes.plan

    def plan_urgent(self, _difference: TreeDifference) -> Steps[Plan]:
        yield
        return Plan()

    def problems(self, plan: Plan, log: logging.Logger) -> list[str]:
        warn_of_exports(self._context, log)
        messages = [denials_message(plan.denials)] if plan.denials else []
        if found := self._reader.unsupported:
            messages.append(
                unsupported_message([row for key in sorted(found) for row in found[key]])
            )
        return messages


def _rank(command: PlannedCommand) -> int:
    """Intentions are deleted first, because two of them could not exchange their services otherwise."""
    request = command.request
    if command.type is MessageType.INTENTION:
        return 0 if request.op == ixn.DELETE else 1
    return change_rank(request.op, request.entry.KIND)


class _PlanBuilder:
    """Builds the plan of one round."""

    def __init__(self, context: ServerContext, difference: TreeDifference) -> None:
        self._context = context
        self._tables = context.store.tables
        self._difference = difference
        self._after: dict[EntryKey, c.ConfigEntry | None] = {}
        """The entries that differ from the received ones, as they will be."""
        self.plan = Plan()

    def _lookup(self, kind: str, name: str) -> c.ConfigEntry | None:
        key = entry_key(kind, name)
        return self._after.get(key, self._tables.config_entries.get(key))

    def _write(self, entry: c.ConfigEntry) -> None:
        request = ConfigEntryRequest(c.UPSERT, self._context.datacenter, entry)
        subject = f"{entry.KIND}/{entry.name}"
        self.plan.commands.append(PlannedCommand(MessageType.CONFIG_ENTRY, request, subject))

    def _delete(self, key: EntryKey) -> None:
        stored = self._tables.config_entries.get(key)
        entry = to_delete(key[0], stored.name if stored else key[1], 0).normalize()
        request = ConfigEntryRequest(c.DELETE, self._context.datacenter, entry)
        subject = f"{key[0]}/{entry.name}"
        self.plan.commands.append(
            PlannedCommand(MessageType.CONFIG_ENTRY, request, subject, deleted=(subject,))
        )

    def add_entries(
        self, fitting: dict[EntryKey, c.ConfigEntry]
    ) -> Steps[dict[EntryKey, c.ConfigEntry]]:
        """Adds the commands for all entries except `service-intentions`.

        Returns the branch's own entries that stay. `fitting` is the previous round's result, which need not
        be checked again unless an entry has changed.
        """
        gone = []
        for row_name in self._difference.keys(RowKind.ENTRIES):
            key = key_parts(RowKind.ENTRIES, row_name)
            self._after[key] = None
            if row := self._difference.received[RowKind.ENTRIES].rows.get(row_name):
                self._after[key], whole = decode_entry(key[0], row)
                self._write(whole)
            else:
                gone.append(key)
            yield
        kept = self._own_protocols(fitting) if self._context.is_branch else {}
        self._after |= kept
        for key in gone:
            if key not in kept:
                self._delete(key)
        return kept

    def _own_protocols(
        self, fitting: dict[EntryKey, c.ConfigEntry]
    ) -> dict[EntryKey, c.ConfigEntry]:
        """Returns the entries of this branch's `services add -protocol` that fit the primary's."""
        mark = branch_mark(self._context.datacenter)
        stored = self._tables.config_entries
        candidates = (key for key in self._after if key[0] == c.SERVICE_DEFAULTS and key in stored)
        own = {key: stored[key] for key in candidates if stored[key].meta == mark}
        has_central_changes = any(self._after[key] or key not in own for key in self._after)
        if not own or (own == fitting and not has_central_changes):
            return own
        after = stored | self._after
        central = [row for key, row in after.items() if row and key[0] not in c.LOCAL_KINDS]
        causes = overridden(list(own.values()), central)
        self.plan.warnings += (override_warning(*cause) for cause in sorted(causes.items()))
        return {key: entry for key, entry in own.items() if entry.name not in causes}

    def add_intentions(self) -> Steps[None]:
        difference = self._difference
        is_migrated = self._tables.intentions_migrated
        destinations = {name for _, name in self._after}
        if any(kind in _FOR_ALL_INTENTIONS for kind, _ in self._after):
            destinations.update(go_lower(row.name) for row in self._tables.intention_entries())
        for key in difference.keys(RowKind.INTENTIONS):
            destination, row_id = key_parts(RowKind.INTENTIONS, key)
            if row_id and not is_migrated:
                self._change_row(key)
            elif key != MIGRATED:
                destinations.add(destination)
            yield
        for destination in sorted(destinations):
            self._change_entry(destination)
            yield

    def _change_row(self, key: str) -> None:
        old, new = (_intention(trees[RowKind.INTENTIONS], key) for trees in self._difference)
        if old and not (new and (new.sides, new.raw_created_at) == (old.sides, old.raw_created_at)):
            request = ixn.IntentionRequest(op=ixn.DELETE, intention=ixn.Intention(id=old.id))
            name = f"{old.source_name} => {old.destination_name} ({old.action or 'permissions'})"
            self.plan.commands.append(
                PlannedCommand(MessageType.INTENTION, request, old.summary, deleted=(name,))
            )
        if new:
            request = ixn.IntentionRequest(op=ixn.UPDATE, intention=new)
            self.plan.commands.append(PlannedCommand(MessageType.INTENTION, request, new.summary))

    def _change_entry(self, destination: str) -> None:
        key = c.SERVICE_INTENTIONS, destination
        entry = self._wanted_entry(destination)
        is_checked = intention_graph.applies(self._tables)
        if entry and is_checked and (problem := intention_graph.misfit(entry, self._lookup)):
            self.plan.denials.append(f"{entry.name}: {problem.reason}")
            entry = without_conditions(entry)
        if encode_entry(entry) == encode_entry(self._tables.config_entries.get(key)):
            return
        if entry:
            self._write(entry)
        else:
            self._delete(key)

    def _wanted_entry(self, destination: str) -> c.ServiceIntentionsConfigEntry | None:
        received = self._difference.received[RowKind.INTENTIONS]
        key = row_key(RowKind.INTENTIONS, destination, "")
        entry = None
        if row := received.rows.get(key):
            entry = decode(bytes_of(row.raw_value), c.ServiceIntentionsConfigEntry)
        if not self._tables.intentions_migrated:
            return entry
        keys: Iterable[str] = (other for other in received.rows.part(key) if other != key)
        rows = filter(None, (_intention(received, other) for other in keys))
        return next(as_entries(rows, [entry] if entry else []), None)

    def add_directories(self) -> Steps[None]:
        kind = RowKind.DIRECTORIES
        for directory in sorted({key_parts(kind, key)[0] for key in self._difference.keys(kind)}):
            rows = self._difference.received[kind].rows.part(row_key(kind, directory, ""))
            values = (bytes_of(row.raw_value) for row in rows.values())
            record = None
            if rows:
                record = decode(next(values), DirectoryRecord)
                record = replace(record, claims=tuple(decode(row, EntryClaim) for row in values))
            request = records.command(DIRECTORIES.key(directory), DIRECTORIES.encode(record))
            subject = f"the record of the directory {directory}"
            self.plan.commands.append(PlannedCommand(MessageType.CONNECT_CA, request, subject))
            yield


def _intention(tree: StoredTree, key: str) -> ixn.Intention | None:
    row = tree.rows.get(key)
    return decode(bytes_of(row.raw_value), ixn.Intention) if row else None
