"""The requests of `intention disconnect`, as the config entry `mesh` stores them.

Every proxy watches that entry, and all servers replicate it. The leader keeps the requests when the entry
is written or deleted. Only a new one closes connections, so nothing happens if a restore removes some.
A request means the same callers as a denial with its source, so one without a datacenter also means the
callers in branches.

    the called service is in     the request is stored
    any datacenter               in `Meta`, which every server stores
    one datacenter, or a group   in `SiteDisconnects`

Proxies and branches get only `Meta`, to which a server adds the requests that apply in their datacenter.

See docs/design/envoy.md.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import suppress
from copy import replace

from msgspec import DecodeError, Struct, json

from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.domain.mesh.destination_names import Scope, is_site_name, scope_of
from proconsul.domain.mesh.source_names import ALL_BRANCHES, split_datacenter
from proconsul.util.gocase import ascii_lower

KEPT_MAX = 32
"""A proxy misses a request if this many others follow while it is cut off. An entry may have 64 keys."""
_PREFIX = "proconsul-disconnect-"
_GENERATION_DIGITS = 18
_KEY = re.compile(_PREFIX + f"([0-9]{{1,{_GENERATION_DIGITS}}})")
_BRANCHES_KEY = "proconsul-disconnected-branches"


class Disconnect(Struct, frozen=True, order=True):
    """A request to close the open connections from a source to a destination. Either may be `*`."""

    generation: int
    """It is higher than that of all earlier requests, and at least the Unix time in seconds."""
    peer: str
    """The cluster peer of the source in lower case, its prefix `dc:NAME/` or `branches:`, or ""."""
    source: str
    destination: str
    is_of_other_branch: bool = False
    """In a branch: True if the source's datacenter is another branch, which need not be known here."""
    scope: Scope = Scope()
    """The datacenters of the destination. A proxy's requests have none."""

    @property
    def datacenter(self) -> str:
        """The datacenter of the source, `ALL_BRANCHES`, or ""."""
        with suppress(ValueError):
            return split_datacenter(self.peer + WILDCARD)[0]
        return ""

    def covers(self, other: Disconnect) -> bool:
        """Returns True if this request closes all connections that the other one does."""
        pairs = (self.source, other.source), (self.destination, other.destination)
        is_in_scope = self.scope in (Scope(), other.scope)
        return self.peer == other.peer and is_in_scope and all(_matches(*pair) for pair in pairs)

    def closes(self, datacenter: str, source: str) -> bool:
        """Returns True if it may mean this caller of our own cluster. Any datacenter may be a branch."""
        is_of_site = not self.peer or self.datacenter in (datacenter, ALL_BRANCHES)
        return is_of_site and _matches(self.source, source)


class SiteDisconnect(GoStruct, frozen=True, gc=False):
    """The stored form of a `Disconnect` with a scope."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    generation: Int64 = 0
    source_place: str = ""
    source: str = ""
    destination: str = ""
    destination_datacenter: str = ""
    destination_group: str = ""

    @classmethod
    def of(cls, request: Disconnect) -> SiteDisconnect:
        names = request.peer, request.source, request.destination
        return cls(request.generation, *names, request.scope.datacenter, request.scope.group)

    @property
    def request(self) -> Disconnect:
        names = self.source_place, self.source, self.destination
        return Disconnect(self.generation, *names, scope=scope_of(self))

    def problems(self) -> Iterator[str]:
        if not 0 < self.generation < 10**_GENERATION_DIGITS:
            yield f"Generation must be positive, and have at most {_GENERATION_DIGITS} digits"
        if not (self.source and self.destination):
            yield "Source and Destination are required"
        sites = list(filter(None, (self.destination_datacenter, self.destination_group)))
        if len(sites) != 1 or not is_site_name(sites[0]):
            yield "either DestinationDatacenter or DestinationGroup must be a name in lower case"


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


def all_requests(
    meta: Mapping[str, str] | None, for_sites: Iterable[SiteDisconnect] = ()
) -> dict[int, Disconnect]:
    """Returns the requests by their generations.

    The list of entries has a request for this site in both forms. The one with the scope counts.
    """
    requests = (*_requests(meta).values(), *(row.request for row in for_sites))
    return {row.generation: row for row in requests}


def as_meta(requests: Iterable[Disconnect]) -> dict[str, str]:
    """Returns the requests in the form of `Meta`, which has no scopes."""
    return {
        f"{_PREFIX}{row.generation}": json.encode((row.peer, row.source, row.destination)).decode()
        for row in requests
    }


def disconnects_of(meta: Mapping[str, str] | None, service: str) -> tuple[Disconnect, ...]:
    """Returns the requests that concern a called service, oldest first. Malformed ones are left out."""
    return tuple(sorted(r for r in _requests(meta).values() if _matches(r.destination, service)))


def displaced_by(earlier: Iterable[Disconnect], request: Disconnect) -> list[Disconnect]:
    """Returns the oldest requests, for which the entry has no space beside a new one."""
    others = sorted(row for row in earlier if not request.covers(row))
    return others[: 1 - KEPT_MAX]


def numbered_after(earlier: Iterable[Disconnect], request: Disconnect) -> Disconnect:
    """Returns the request, with its generation raised above the earlier ones if necessary."""
    generation = max([request.generation, *(row.generation + 1 for row in earlier)])
    return replace(request, generation=generation)


def with_disconnect(meta: Mapping[str, str], request: Disconnect) -> dict[str, str]:
    """Returns the metadata with a request that has no scope, numbered after the others.

    The earlier requests that it covers or displaces are removed.
    """
    earlier = _requests(meta)
    displaced = displaced_by(earlier.values(), request)
    dropped = {key for key, row in earlier.items() if request.covers(row) or row in displaced}
    kept = {key: value for key, value in meta.items() if key not in dropped}
    return kept | as_meta([numbered_after(earlier.values(), request)])


def newest_uncovered(requests: Iterable[Disconnect], count: int) -> list[Disconnect]:
    """Returns the last `count` of the requests that no later one covers, oldest first."""
    kept: list[Disconnect] = []
    for request in sorted(requests, reverse=True):
        if len(kept) < count and not any(later.covers(request) for later in kept):
            kept.append(request)
    return kept[::-1]


def without_disconnects(meta: Mapping[str, str] | None) -> dict[str, str]:
    """Returns the part of `meta` that users have written."""
    requests = _requests(meta)
    return {key: value for key, value in (meta or {}).items() if key not in requests}


def disconnect_notes(meta: Mapping[str, str] | None) -> dict[str, str]:
    """Returns the part of `meta` that holds the well-formed requests."""
    return as_meta(_requests(meta).values())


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
