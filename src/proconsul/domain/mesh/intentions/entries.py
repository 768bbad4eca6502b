"""Converts between the two forms of intentions (docs/design/envoy.md).

A *row* is an intention as Consul 1.8 stores it. A *source* is one in a `service-intentions` entry. Readers
get both as `Intention`.

A condition that a reader cannot evaluate denies:

    case                                                         result
    permissions or a JWT, for Consul 1.8, `intention check`      the source is denied
      and `/v1/agent/connect/authorize`
    `Contains` or `IgnoreCase`, for Consul's proxies,            the source is denied
      secondaries and restores
    an entry lacks its HTTP protocol or JWT provider             the migration denies and logs its
                                                                 conditional sources
    a replicated entry has a field that we do not know           all its sources are denied, and
                                                                 `federation status` reports it
    a source in a partition                                      it matches no call, and is not listed
    a source in a peer                                           it never becomes a row

Agents of Consul 1.8 do not get a source in a peer, since they would take it for the local service. Consul
itself ignores a JWT for a TCP service.

Consul skips unknown fields, and would allow a source with a datacenter everywhere. So such a source has the
`Type` `datacenter`, which Consul refuses to write back. Its proxies and secondaries get a view without these
allowances, and with the restrictions as plain denials. A secondary that joins later, and does not know such
sources, denies the named service in all datacenters. There, a denial of a whole datacenter does not outrank a
named service.
"""

import uuid
from collections.abc import Container, Iterable, Iterator, Sequence
from copy import replace

from msgspec import UNSET

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_16, Release
from proconsul.domain.base import bytes_of, is_nil
from proconsul.domain.mesh.config_entries.intention_permissions import (
    EVERY_REQUEST,
    IntentionJWTRequirement,
    IntentionPermission,
    provider_names,
)
from proconsul.domain.mesh.config_entries.kinds import ServiceIntentionsConfigEntry, SourceIntention
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.rivals import entry_without_scopes, without_scopes
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.util.gocase import go_lower

_ID_NAMESPACE = uuid.UUID("5f0c1e52-7b0d-4c56-9a53-1d6f3b8e2a47")


def source_id(source: str, destination: str) -> str:
    """Returns the ID of a source of an entry. It is the same in all datacenters."""
    return str(uuid.uuid5(_ID_NAMESPACE, ascii((go_lower(source), go_lower(destination)))))


def intention_of(entry: ServiceIntentionsConfigEntry, source: SourceIntention) -> Intention:
    """Returns a source as an intention. With permissions its action is `deny`, for readers that skip them."""
    intention = Intention(
        # Without an ID, a write by ID cannot mistake it for the local source of that name.
        id=""
        if source.peer or source.datacenter or scope_of(source)
        else source.legacy_id or source_id(source.name, entry.name),
        description=source.description,
        source_name=source.name,
        destination_name=entry.name,
        action=ixn.DENY if source.permissions else source.action,
        permissions=source.permissions,
        meta=source.legacy_meta or entry.meta or {},
        create_index=entry.create_index,
        modify_index=entry.modify_index,
        source_namespace=source.namespace,
        destination_namespace=entry.namespace,
        source_type=source.type,
        source_peer=source.peer or UNSET,
        source_datacenter=source.datacenter or UNSET,
        destination_datacenter=source.destination_datacenter or UNSET,
        destination_group=source.destination_group or UNSET,
        source_sameness_group=source.sameness_group or UNSET,
        source_partition=source.partition or UNSET,
        destination_partition=entry.partition or UNSET,
    )
    created = source.raw_legacy_create_time
    updated = source.raw_legacy_update_time
    if not (is_nil(created) or is_nil(updated)):
        intention = replace(intention, raw_created_at=created, raw_updated_at=updated)
    if intention.unsupported_condition:
        intention = replace(intention, action=ixn.DENY, permissions=UNSET)
    if entry.jwt and entry.jwt.providers:
        intention = _requiring(intention, entry.jwt)
    return ixn.with_hash(ixn.completed(intention))


def _requiring(intention: Intention, jwt: IntentionJWTRequirement) -> Intention:
    """Adds a token requirement. `allow` becomes a permission, so that readers that skip both deny."""
    if intention.action == ixn.ALLOW:
        return replace(intention, jwt=jwt, action=ixn.DENY, permissions=[EVERY_REQUEST])
    return replace(intention, jwt=jwt)


def intentions_of(entry: ServiceIntentionsConfigEntry) -> list[Intention]:
    """Returns all sources of an entry as intentions."""
    return [intention_of(entry, source) for source in entry.sources or ()]


def source_of(intention: Intention) -> SourceIntention:
    """Returns an intention as a source for the entry of its destination. With an ID, it keeps its times."""
    source = SourceIntention(
        name=intention.source_name,
        namespace=intention.source_namespace,
        action=intention.action,
        permissions=intention.permissions or None,
        type=intention.source_type,
        description=intention.description,
        peer=intention.source_peer or "",
        datacenter=intention.source_datacenter,
        destination_datacenter=intention.destination_datacenter,
        destination_group=intention.destination_group,
        legacy_meta=intention.meta,
        legacy_id=intention.id,
        raw_legacy_create_time=intention.raw_created_at,
        raw_legacy_update_time=intention.raw_updated_at,
    )
    return source if intention.id else source.without_id()


def merged(rows: Iterable[Intention], sources: list[Intention]) -> list[Intention]:
    """Returns the intentions that apply. A source hides the row between the same two services.

    An entry's JWT also binds the rows for its destination, since Consul would keep them in the entry.
    """
    required = {source.destination_name: source.jwt for source in sources if source.jwt}
    rows = [
        ixn.with_hash(_requiring(row, jwt)) if (jwt := required.get(row.destination_name)) else row
        for row in rows
    ]
    sources = [source for source in sources if not source.names_partition]
    if not rows:
        return sources
    hidden = {source.sides for source in sources if not (source.source_peer or source.names_site)}
    return [*(row for row in rows if not row.is_foreign and row.sides not in hidden), *sources]


def has_sites_of(source: SourceIntention, intention: Intention) -> bool:
    """Returns True if a source names the same peer and sites as an intention, or none."""
    if source.is_foreign and not intention.source_peer:
        return False
    return (go_lower(source.peer), source.datacenter or "", scope_of(source)) == (
        go_lower(intention.source_peer or ""),
        intention.source_datacenter or "",
        scope_of(intention),
    )


def as_rows(
    rows: Iterable[Intention], entries: Iterable[ServiceIntentionsConfigEntry]
) -> list[Intention]:
    """Returns both forms as rows that Consul 1.8 can store. Sources with permissions become denials."""
    sources = [source for entry in entries for source in intentions_of(entry)]
    # Consul's entries may spell a source in two ways, but only one row can be stored. A denial wins.
    local = (row for row in without_datacenters(merged(rows, sources)) if not row.source_peer)
    ordered = sorted(local, key=lambda row: row.action == ixn.DENY)
    return [
        replace(row, permissions=UNSET, jwt=UNSET) if row.action == ixn.DENY else row
        for row in {row.sides: row for row in ordered}.values()
    ]


def as_entries(
    rows: Iterable[Intention], entries: Iterable[ServiceIntentionsConfigEntry]
) -> Iterator[ServiceIntentionsConfigEntry]:
    """Yields both forms as entries that allow no further call, sorted by name.

    Spellings of a destination that differ only in case share one entry. It takes only the denials of the
    other spellings.
    """
    stored = {go_lower(entry.name): entry for entry in entries}
    groups: dict[str, list[Intention]] = {name: [] for name in stored}
    for row in sorted(rows, key=lambda row: (-row.precedence, row.source_name)):
        if {row.source_namespace, row.destination_namespace} <= {
            ixn.DEFAULT_NAMESPACE,
            ixn.WILDCARD,
        }:
            groups.setdefault(go_lower(row.destination_name), []).append(row)
    for key, group in sorted(groups.items()):
        entry = stored.get(key) or ServiceIntentionsConfigEntry(
            name=max(row.destination_name for row in group),
            create_index=min(row.create_index for row in group),
            modify_index=max(row.modify_index for row in group),
        )
        yield _with_rows(entry, group) if group else entry


def whole_entry(
    stored: ServiceIntentionsConfigEntry | None, rows: Sequence[Intention]
) -> ServiceIntentionsConfigEntry | None:
    """Returns both forms of one destination as an entry with the same decisions, or None if it has none.

    Rows of another spelling are left out. As in Consul, sources of equal precedence are sorted by age.
    """
    if not rows:
        return stored
    name = stored.name if stored else max(row.destination_name for row in rows)
    own = [row for row in rows if row.destination_name == name]
    entry = next(as_entries(own, [stored] if stored else []), None)
    if entry is None:
        return None
    ages = {row.id: (bytes_of(row.raw_created_at), row.create_index) for row in own}
    sources = sorted(entry.sources or (), key=lambda source: ages.get(source.legacy_id, (b"", 0)))
    index = max(entry.modify_index, *(row.modify_index for row in rows))
    return replace(entry.with_sources(sources), modify_index=index)


def _with_rows(
    entry: ServiceIntentionsConfigEntry, rows: list[Intention]
) -> ServiceIntentionsConfigEntry:
    """Adds rows that are sorted by precedence, except for those that decide no call."""
    hidden = {row.sides for row in intentions_of(entry) if not (row.is_foreign or row.names_site)}
    local = {source.name: source for source in entry.sources or () if source.is_local}
    for row in rows:
        if row.destination_name != entry.name:
            applies = row.action == ixn.DENY
        else:
            # Without its wildcard namespace, `web => */*` would outrank `* => *`.
            is_outranked = row.destination_namespace == ixn.WILDCARD and ixn.WILDCARD in local
            applies = not is_outranked and row.source_name not in local
        if applies and row.sides not in hidden:
            local[row.source_name] = replace(source_of(row), namespace="")
    return entry.with_sources(
        [*(s for s in entry.sources or () if not s.is_local), *local.values()]
    )


def has_later_matchers(permissions: Iterable[IntentionPermission], reader: Release) -> bool:
    """Returns True for `Contains` and `IgnoreCase` if `reader` would silently drop them."""
    if reader.has(Capability.SCHEMA_1_22):
        return False
    headers = (header for rule in permissions if rule.http for header in rule.http.header or ())
    return any(header.contains or header.ignore_case for header in headers)


def without_datacenters(
    intentions: list[Intention], branches: Container[str] = ()
) -> list[Intention]:
    """Returns intentions that allow no further call, for a reader that lacks `SourceDatacenter`.

    An allowance for a datacenter is left out, and a restriction denies its service everywhere. Those for
    `branches` are left out too, since such a reader trusts no branch's root. It lacks scopes as well.
    """
    if any(row.is_scoped for row in intentions):  # Consul 1.8 needs an ID for each denial.
        intentions = [
            row if row.id or row.is_foreign or row.source_datacenter else _denial_everywhere(row)
            for row in without_scopes(intentions)
        ]
    if not any(row.source_datacenter for row in intentions):
        return intentions
    restrictions = [row for row in intentions if _restricts_member(row, branches)]
    closed = {row.destination_name for row in restrictions if row.shuts_out_datacenter}
    denials = {row.sides: _denial_everywhere(row) for row in restrictions}
    kept = (
        row
        for row in intentions
        if row.source_peer
        or not (row.source_datacenter or row.sides in denials or row.destination_name in closed)
    )
    return sorted((*kept, *denials.values()), key=ixn.rank)


def _restricts_member(intention: Intention, branches: Container[str]) -> bool:
    name = intention.source_datacenter or ALL_BRANCHES
    return not (name == ALL_BRANCHES or name in branches or intention.allows_everything)


def _denial_everywhere(intention: Intention) -> Intention:
    entry = ServiceIntentionsConfigEntry(
        name=intention.destination_name,
        create_index=intention.create_index,
        modify_index=intention.modify_index,
    )
    return intention_of(entry, SourceIntention(intention.source_name, ixn.DENY))


def entry_without_datacenters(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Returns an entry whose sources, if any remain, name no datacenter and allow no further call."""
    entry = entry_without_scopes(entry)
    if not any(source.datacenter for source in entry.sources or ()):
        return entry
    intentions = intentions_of(entry)
    stored = dict(zip(map(id, intentions), entry.sources or (), strict=True))
    return entry.with_sources(
        stored.get(id(row)) or SourceIntention(row.source_name, ixn.DENY)
        for row in without_datacenters(intentions)
    )


def for_consul(
    entry: ServiceIntentionsConfigEntry, reader: Release = CONSUL_1_16
) -> ServiceIntentionsConfigEntry:
    """Returns the entry with denials in place of the sources that this Consul would misread."""
    entry = entry_without_datacenters(entry)
    sources = [
        _denied(source) if has_later_matchers(source.permissions or (), reader) else source
        for source in entry.sources or ()
    ]
    return replace(entry, sources=sources or entry.sources)


def without_conditions(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Returns the entry with denials in place of the sources that need HTTP or a JWT provider."""
    if provider_names(entry.jwt):
        return denying_all(entry)
    return replace(entry, sources=[_denied(s) if s.permissions else s for s in entry.sources or ()])


def denying_all(entry: ServiceIntentionsConfigEntry) -> ServiceIntentionsConfigEntry:
    """Returns the entry with denials in place of all sources."""
    return replace(entry, sources=list(map(_denied, entry.sources or ())), jwt=None)


def _denied(source: SourceIntention) -> SourceIntention:
    return replace(source, action=ixn.DENY, permissions=None)
