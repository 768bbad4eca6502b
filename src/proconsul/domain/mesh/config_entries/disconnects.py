"""The requests of `intention disconnect`, as the metadata of the config entry `mesh` stores them.

Every proxy watches that entry, and all servers replicate it. The leader keeps the requests when the entry
is written or deleted. Only a new one closes connections, so nothing happens if a restore removes some.
A request means the same callers as a
denial with its source, so one without a datacenter also means the callers in branches.

A request needs `mesh:write`, which suits a command that also cuts allowed callers. The HTTP API shows the
requests only in the list of entries, since Terraform would see them as a difference for ever. A branch's copy
of the entry has the requests and no other metadata.

See docs/design/envoy.md.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Set
from contextlib import suppress

from msgspec import DecodeError, Struct, json
from msgspec.structs import replace

from proconsul.domain.mesh.config_entries.datacenter_group import DatacenterGroupConfigEntry
from proconsul.domain.mesh.config_entries.entry import META_PAIRS_MAX, WILDCARD, ConfigEntry
from proconsul.domain.mesh.destination_names import Scope, split_scope
from proconsul.domain.mesh.source_names import ALL_BRANCHES, split_datacenter
from proconsul.util.gocase import ascii_lower

KEPT_MAX = 32
"""A proxy misses a request if this many others follow while it is cut off. An entry may have 64 keys."""
_PREFIX = "proconsul-disconnect-"
_KEY = re.compile(_PREFIX + "([0-9]{1,18})")
_BRANCHES_KEY = "proconsul-disconnected-branches"


class Disconnect(Struct, frozen=True, order=True):
    """A request to close the open connections from a source to a destination. Either may be `*`."""

    generation: int
    """It is higher than that of all earlier requests, and at least the Unix time in seconds."""
    peer: str
    """The cluster peer of the source in lower case, its prefix `dc:NAME/` or `branches:`, or ""."""
    source: str
    destination: str
    """As commands spell it. Proxies get a request for a site or a group without that scope, or not at all."""
    is_of_other_branch: bool = False
    """In a branch: True if the source's datacenter is another branch, which need not be known here."""

    @property
    def datacenter(self) -> str:
        """The datacenter of the source, `ALL_BRANCHES`, or ""."""
        with suppress(ValueError):
            return split_datacenter(self.peer + WILDCARD)[0]
        return ""

    @property
    def called(self) -> tuple[Scope, str]:
        """The scope and the service of the destination."""
        with suppress(ValueError):
            return split_scope(self.destination)
        return Scope(), self.destination

    def covers(self, other: Disconnect) -> bool:
        """Returns True if this request closes all connections that the other one does."""
        scope, service = self.called
        pairs = (self.source, other.source), (service, other.called[1])
        is_in_scope = scope in (Scope(), other.called[0])
        return self.peer == other.peer and is_in_scope and all(_matches(*pair) for pair in pairs)

    def closes(self, datacenter: str, source: str) -> bool:
        """Returns True if it may mean this caller of our own cluster. Any datacenter may be a branch."""
        is_of_site = not self.peer or self.datacenter in (datacenter, ALL_BRANCHES)
        return is_of_site and _matches(self.source, source)


def _matches(pattern: str, service: str) -> bool:
    return ascii_lower(pattern) in (WILDCARD, ascii_lower(service))


def _requests(meta: Mapping[str, str] | None) -> dict[str, Disconnect]:
    """Returns the well-formed requests by their keys."""
    meta = meta or {}
    branches = meta.get(_BRANCHES_KEY, "").split(",")
    found = {}
    for key, value in meta.items():
        if match := _KEY.fullmatch(key):
            with suppress(DecodeError, UnicodeError):
                request = Disconnect(int(match[1]), *json.decode(value, type=tuple[str, str, str]))
                is_of_branch = bool(request.datacenter) and request.datacenter in branches
                found[key] = replace(request, is_of_other_branch=is_of_branch)
    return found


def _stored(request: Disconnect) -> dict[str, str]:
    names = json.encode((request.peer, request.source, request.destination)).decode()
    return {f"{_PREFIX}{request.generation}": names}


def disconnects_of(meta: Mapping[str, str] | None, service: str) -> tuple[Disconnect, ...]:
    """Returns the requests that concern a called service, oldest first. Malformed ones are left out."""
    return tuple(sorted(r for r in _requests(meta).values() if _matches(r.destination, service)))


def resolved_for(
    meta: Mapping[str, str], datacenter: str, is_member: Callable[[str], bool]
) -> dict[str, str]:
    """Returns the metadata with the requests that apply in one datacenter, without their scopes.

    `is_member` says whether a group has that datacenter.
    """
    resolved = dict(meta)
    for key, request in _requests(meta).items():
        scope, service = request.called
        if scope:
            del resolved[key]
        if is_member(scope.group) if scope.group else scope and scope.datacenter == datacenter:
            resolved |= _stored(replace(request, destination=service))
    return resolved


def entry_resolved_for(
    entry: ConfigEntry,
    datacenter: str,
    find_group: Callable[[str], DatacenterGroupConfigEntry | None],
    *,
    is_branch: bool,
) -> ConfigEntry:
    """Returns the entry `mesh` as the proxies of one datacenter get it."""

    def is_member(name: str) -> bool:
        group = find_group(name)
        return group is not None and group.includes(datacenter, is_branch=is_branch)

    meta = resolved_for(entry.meta or {}, datacenter, is_member)
    return entry if meta == (entry.meta or {}) else replace(entry, meta=meta or None)


def displaced_by(meta: Mapping[str, str], request: Disconnect) -> list[Disconnect]:
    """Returns the oldest requests, for which the metadata has no space beside a new one."""
    others = sorted(row for row in _requests(meta).values() if not request.covers(row))
    return others[: 1 - KEPT_MAX]


def with_disconnect(meta: Mapping[str, str], request: Disconnect) -> dict[str, str]:
    """Returns the metadata with a request, whose generation is raised above the others if necessary.

    The earlier requests that it covers or displaces are removed.
    """
    earlier = _requests(meta)
    generation = max([request.generation, *(row.generation + 1 for row in earlier.values())])
    displaced = displaced_by(meta, request)
    dropped = {key for key, row in earlier.items() if request.covers(row) or row in displaced}
    kept = {key: value for key, value in meta.items() if key not in dropped}
    return kept | _stored(replace(request, generation=generation))


def with_stored_disconnects(
    meta: Mapping[str, str] | None, stored: Mapping[str, str] | None
) -> dict[str, str]:
    """Returns the metadata that a user writes, with the stored requests that no later one covers.

    No generation changes, so writing an outdated copy of the entry closes nothing.
    """
    own = without_disconnects(meta)
    requests = sorted((_requests(meta) | _requests(stored)).values(), reverse=True)
    kept: list[Disconnect] = []
    for request in requests:
        is_covered = any(later.covers(request) for later in kept)
        if not is_covered and len(kept) < min(KEPT_MAX, META_PAIRS_MAX - len(own)):
            kept.append(request)
    return own | {key: value for row in reversed(kept) for key, value in _stored(row).items()}


def without_disconnects(meta: Mapping[str, str] | None) -> dict[str, str]:
    """Returns the part of `meta` that users have written."""
    requests = _requests(meta)
    return {key: value for key, value in (meta or {}).items() if key not in requests}


def disconnect_notes(meta: Mapping[str, str] | None) -> dict[str, str]:
    """Returns the part of `meta` that holds the well-formed requests."""
    return {key: value for row in _requests(meta).values() for key, value in _stored(row).items()}


def disconnects_for_branch(
    meta: Mapping[str, str] | None, other_branches: Set[str]
) -> dict[str, str]:
    """Returns the metadata that carries the requests to a branch, and nothing else of `meta`.

    A branch does not know the branches with which it has no calls. It would take `dc:shop9/*` for
    a full member, whose callers share filter chains with its own, and close all of those. So a further key
    says which of the named datacenters are branches.
    """
    requests = _requests(meta).values()
    notes = disconnect_notes(meta)
    if named := {row.datacenter for row in requests} & other_branches:
        notes[_BRANCHES_KEY] = ",".join(sorted(named))
    return notes
