"""The requests of `intention disconnect`, as the metadata of the config entry `mesh` stores them (ADR 49).

Every proxy watches that entry, and all servers replicate it. Only a new request closes connections, so
nothing happens if a restore or a write of the entry removes some.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress

from msgspec import DecodeError, Struct, json

from proconsul.domain.mesh.intentions.types import WILDCARD, folded
from proconsul.domain.mesh.source_names import split_datacenter

KEPT_MAX = 32
"""A proxy misses a request if this many follow while it is cut off. An entry may have 64 keys."""
_PREFIX = "proconsul-disconnect-"
_KEY = re.compile(_PREFIX + "([0-9]{1,18})")


class Disconnect(Struct, frozen=True, order=True):
    """A request to close the open connections from a source to a destination. Either may be `*`."""

    generation: int
    """It is higher than that of all earlier requests, and at least the Unix time in seconds."""
    peer: str
    """The cluster peer of the source in lower case, its prefix `dc:NAME/` or `branches:`, or ""."""
    source: str
    destination: str

    @property
    def datacenter(self) -> str:
        """The datacenter of the source, `ALL_BRANCHES`, or ""."""
        with suppress(ValueError):
            return split_datacenter(self.peer + WILDCARD)[0]
        return ""


def disconnects_of(meta: Mapping[str, str] | None, service: str) -> tuple[Disconnect, ...]:
    """Returns the requests that concern a called service, oldest first. Malformed ones are left out."""
    found = []
    for key, value in (meta or {}).items():
        if match := _KEY.fullmatch(key):
            with suppress(DecodeError, UnicodeError):
                names = json.decode(value, type=tuple[str, str, str])
                found.append(Disconnect(int(match[1]), *names))
    wanted = (WILDCARD, folded(service))
    return tuple(sorted(row for row in found if folded(row.destination) in wanted))


def with_disconnect(meta: Mapping[str, str], request: Disconnect) -> dict[str, str]:
    """Returns the metadata with a request, whose generation is raised above the others if necessary."""
    earlier = sorted((int(match[1]), key) for key in meta if (match := _KEY.fullmatch(key)))
    generation = max(request.generation, earlier[-1][0] + 1 if earlier else 0)
    dropped = {key for _, key in earlier[: 1 - KEPT_MAX]}
    names = json.encode((request.peer, request.source, request.destination)).decode()
    return {key: meta[key] for key in meta if key not in dropped} | {
        f"{_PREFIX}{generation}": names
    }
