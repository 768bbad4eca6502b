"""Orders a secondary's writes, so that none allows a call that both the old and the new intentions deny.

Intentions have two forms: the older *rows*, and `service-intentions` config *entries*. A Raft
command changes either one entry or several rows, so replication needs several commands, and proxies see each
state in between. A call is decided by both forms, for its destination and for `*`. So a careless order opens
a gap.

For example, the primary replaces "deny `web` to `*`" with "deny `web` to `db`", and the default policy
allows. If the secondary deleted the old denial first, `web` could call `db` for a moment. That call is denied
before and after, so it has to be denied throughout. Denying an allowed call for a moment is acceptable.

    the change touches                                           stages before the new state
    only rows                                                    none, since `row_changes` orders them
    only the entry for `*`                                       none
    no `*`, and no destination in both forms                     none
    an entry and rows of the same destination                    those rows first become part of the entry
    an entry, and both `*` and another destination               `*` is as strict as possible meanwhile

This module only plans the writes.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from copy import replace

from proconsul.domain.mesh.config_entries.kinds import ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import whole_entry, without_conditions
from proconsul.domain.mesh.intentions.rivals import key_of_source
from proconsul.federation.sync.lists.entries import difference
from proconsul.state.intentions import Stored
from proconsul.util.gocase import go_lower

type RowChange = tuple[str, ixn.Intention]
"""An operation, and its row."""


def stages(old: Stored, new: Stored) -> Iterator[Stored]:
    """Yields the states to pass through on the way from `old` to `new`, which itself is not yielded.

    Reach each state by writing entries, then changing rows, and then deleting entries. The stages are:

    1. The old intentions, with the rows of the affected destinations moved into entries. No decision changes.
    2. The old intentions, with the `_strictest` entry for `*`.
    3. The new intentions, with that same entry for `*`.
    4. The new intentions, with the rows of the affected destinations in entries.
    5. The same with all new rows, so that only the entries remain to be changed.

    Stages 2 and 3 are passed only if `*` and another destination are both touched.
    """
    gone, changed = difference(old.entries, new.entries)
    by_entry = {go_lower(entry.name) for entry in (*gone, *changed)}
    if not by_entry:
        return
    groups = row_changes(old.rows, new.rows)
    by_row = {go_lower(row.destination_name) for group in groups for _, row in group}
    involves_wildcard = by_entry | by_row > {ixn.WILDCARD}
    names = (by_entry & by_row) | ({ixn.WILDCARD} if involves_wildcard else set())
    if not names:
        return
    before = _without_rows(old, names)
    after = _without_rows(new, names)
    yield before
    if involves_wildcard:
        strictest = _strictest(_wildcard(before), _wildcard(after))
        for rows, entries in (before, after):
            others = [entry for entry in entries if entry.name != ixn.WILDCARD]
            yield Stored(rows, [*others, strictest] if strictest.sources else others)
    yield after
    yield Stored(new.rows, after.entries)


def _without_rows(state: Stored, names: set[str]) -> Stored:
    """Returns a state with the same decisions, in which these destinations have entries instead of rows."""
    entries = {go_lower(entry.name): entry for entry in state.entries}
    rows = defaultdict(list)
    for row in state.rows:
        rows[go_lower(row.destination_name)].append(row)
    for name in names:
        if entry := whole_entry(entries.get(name), rows[name]):
            entries[name] = entry
            rows[name] = [row for row in rows[name] if row.destination_name != entry.name]
    return Stored([row for group in rows.values() for row in group], list(entries.values()))


def _wildcard(state: Stored) -> ServiceIntentionsConfigEntry:
    found = (entry for entry in state.entries if entry.name == ixn.WILDCARD)
    return next(found, ServiceIntentionsConfigEntry(name=ixn.WILDCARD))


def _strictest(
    old: ServiceIntentionsConfigEntry, new: ServiceIntentionsConfigEntry
) -> ServiceIntentionsConfigEntry:
    """Returns an entry for `*` with the denials of both versions, and only the allowances that both have.

    If the versions differ in their JWT requirement, a version that needs a token counts as denying everybody.
    If both need the same token, an allowance that only one has becomes a denial instead of being left out.
    """
    if old.jwt != new.jwt:
        old = without_conditions(old)
        new = without_conditions(new)
    before, after = ({_caller(s): s for s in entry.sources or ()} for entry in (old, new))
    sources = []
    for caller, source in (before | after).items():
        versions = [side[caller] for side in (after, before) if caller in side]
        if denials := [version for version in versions if version.action != ixn.ALLOW]:
            sources.append(denials[0])
        elif caller in before and caller in after:
            sources.append(source)
        elif new.jwt_providers():  # Without this source, the default policy could admit the caller.
            sources.append(replace(source, action=ixn.DENY))
    return new.with_sources(sources)


def _caller(source: SourceIntention) -> tuple[object, ...]:
    return key_of_source(source), scope_of(source)


def row_changes(
    old: Sequence[ixn.Intention], new: Sequence[ixn.Intention]
) -> list[list[RowChange]]:
    """Returns the changes of rows, in groups that must each stay in one transaction, in a safe order:

    1. Changes that take access away: a denial is written, or an allowance is deleted.
    2. One group with all rows that get another source or destination, and the other changes for those pairs.
    3. Changes that give access: an allowance is written, or a denial is deleted.

    The changes for one pair of services are one group, and its last change decides its place. Each group
    begins with its deletions, because two rows could not exchange their services otherwise.
    """
    owners = {row.sides: row.id for row in new}
    wanted = {row.id: row for row in new}
    kept = {
        row.id: row.hash
        for row in old
        if row.id in wanted and owners.get(row.sides, row.id) == row.id
    }
    changes = [(ixn.DELETE, row) for row in old if row.id not in kept]
    changes += [(ixn.UPDATE, row) for row in new if kept.get(row.id) != row.hash]
    pairs = ((row, wanted.get(row.id, row)) for row in old)
    moved = {row.sides for pair in pairs if _names(pair[0]) != _names(pair[1]) for row in pair}
    groups: dict[tuple[str, ...], list[RowChange]] = {}
    for op, row in changes:
        groups.setdefault(() if row.sides in moved else row.sides, []).append((op, row))

    def rank(sides: tuple[str, ...]) -> int:
        op, row = groups[sides][-1]
        opens = (op == ixn.UPDATE) == (row.action == ixn.ALLOW)
        return (1 if opens else -1) if sides else 0

    return [groups[sides] for sides in sorted(groups, key=rank)]


def _names(row: ixn.Intention) -> tuple[str, ...]:
    return row.source_namespace, row.source_name, row.destination_namespace, row.destination_name
