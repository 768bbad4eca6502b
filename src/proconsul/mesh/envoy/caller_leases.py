"""Derives the leases of inbound filter chains from intentions, disconnects and cutoffs.

A caller's own chain lasts while the caller may send any request. The chain that callers share lasts while
all of them may, because Envoy cannot close only some of its connections. A TCP chain cannot enforce
permissions, so its leases need an intention without them, even after the service has changed to HTTP.

See docs/design/envoy.md.
"""

from collections.abc import Iterable, Mapping
from copy import replace
from urllib.parse import unquote

from msgspec import Struct

from proconsul.domain.mesh.ca.anchors import GATEWAY_NAME, Cutoffs
from proconsul.domain.mesh.call.access import allows_something
from proconsul.domain.mesh.config_entries.disconnects import Disconnect
from proconsul.domain.mesh.intentions.types import WILDCARD, folded
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.admitted_callers import AdmittedCallers
from proconsul.mesh.envoy.leases import ANY, OTHERWISE, Leases, lease_name

_CUTOFF_STEP = 1 << 40
"""It exceeds the generations of disconnects, so a cutoff counts even after those were forgotten."""


class CallerLeases(Struct, frozen=True):
    """The leases for the calls from one cluster to one service. `peer` is "" for our own cluster."""

    service: str
    peer: str
    access: ServiceAccess
    disconnects: tuple[Disconnect, ...]
    is_http: bool
    cutoffs: Cutoffs = Cutoffs()

    def of_sources(self, sources: Iterable[str]) -> Leases:
        """Returns the leases of a chain that admits only these callers."""
        return Leases({self._caller(name): self._generation(name) for name in sources})

    def of_sources_in(self, datacenter: str, sources: Iterable[str]) -> Leases:
        """Returns the leases of a chain for one datacenter. Without its own intentions, the others decide."""
        own = replace(self, access=self.access.datacenters[datacenter])
        held = {
            lease + OTHERWISE + self._caller(name): generation
            for name in sources
            for lease, generation in own.of_sources([name]).held.items()
        }
        return Leases(held)

    def of_shared_chain(self) -> Leases:
        """Returns the leases of the chain for all callers.

        It renews those of the other protocol, and of single callers, whose chains are absent under a
        wildcard or a connection limit.
        """
        other = replace(self, access=self.access.without_permissions(), is_http=not self.is_http)
        admitted = other.admitted() | self.admitted()
        return Leases(self._shared(), other.renewed() | self.renewed(), admitted)

    def admitted(self) -> dict[str, AdmittedCallers]:
        """Returns the callers behind the shared lease of this protocol."""
        return {self._name("shared"): AdmittedCallers.of(self.access)}

    def of_forwarded(self, peer: str) -> Leases:
        """Returns the leases of the chain on which our gateways forward a peer's requests."""
        generation = self._forwarded_generation(peer)
        if generation is None:
            return Leases({self._name("refused", peer): 0})
        name = self._name("forwarded", peer)
        access = self.access.peers.get(peer) or ServiceAccess({}, self.access.other_peers)
        return Leases({name: generation}, admitted={name: AdmittedCallers.of(access)})

    def renew_forwarded(self) -> Leases:
        """Renews those leases for all peers that the intentions admit, even without an export.

        The requests in flight thus finish when a route of an exported service stops leading here. If the
        export or the peering itself ends, the gateway closes them.
        """
        if not self.access.may_have_peers:
            return Leases()
        named = {*self.access.peers, *(row.peer for row in self.disconnects if row.peer)}
        renewed = {
            self._name("forwarded", peer): self._forwarded_generation(peer) for peer in named
        }
        if self.access.other_peers:
            renewed[f"{self._name('forwarded')}/{ANY}"] = _generation(
                (), self.cutoffs.of_source(GATEWAY_NAME)
            )
        return Leases(renewed=renewed)

    def _forwarded_generation(self, peer: str) -> int | None:
        """Returns None if no service of the peer may call."""
        access = self.access.peers.get(peer)
        if not (access.admits_anybody if access else self.access.other_peers):
            return None
        matching = (row for row in self.disconnects if row.peer == peer)
        return _generation(matching, self.cutoffs.of_source(GATEWAY_NAME))

    def _shared(self, kind: str = "") -> dict[str, int]:
        kind = kind or ("shared" if self.access.admits_anybody else "closed")
        return {self._name(kind): _generation(self._disconnects(), self.cutoffs.of_any_source())}

    def renewed(self) -> dict[str, int | None]:
        """Returns the leases of this protocol that earlier chains may go on holding."""
        renewed: dict[str, int | None] = {**self._shared(), **self._shared("closed")}
        if allows_something(self.access.others):
            renewed[f"{self._name('caller')}/{ANY}"] = self._generation(WILDCARD)
            for name in (*(row.source for row in self._disconnects()), *self.cutoffs.services):
                renewed[self._spellings(name)] = self._generation(name)
        elif self.access.datacenter:
            renewed[f"{self._name('caller')}/{ANY}"] = None
        for name, grant in self.access.sources.items():
            if self.access.others and grant is not True:
                renewed[self._spellings(name)] = None
            if allows_something(grant):
                renewed[self._caller(name)] = self._generation(name)
        for access in self.access.datacenters.values():
            renewed |= replace(self, access=access).renewed()
        return renewed

    def _disconnects(self) -> list[Disconnect]:
        return [row for row in self.disconnects if row.peer == self.peer]

    def _generation(self, source: str) -> int:
        names = (WILDCARD, folded(source))
        matching = (row for row in self._disconnects() if folded(row.source) in names)
        return _generation(matching, self.cutoffs.of_source(source))

    def _caller(self, source: str) -> str:
        return self._name("caller", folded(source), source)

    def _spellings(self, source: str) -> str:
        return f"{self._name('caller', folded(source))}/{ANY}"

    def _name(self, *parts: str) -> str:
        place = self.peer or with_datacenter(self.access.datacenter, "")
        return lease_name(self.service, place, "http" if self.is_http else "tcp", *parts)


class LostCallers:
    """The callers that one update of a listener forbids. The arguments are two `Leases.admitted`."""

    def __init__(
        self, before: Mapping[str, AdmittedCallers], after: Mapping[str, AdmittedCallers]
    ) -> None:
        self._shrunk = {
            lease: (before[lease], later)
            for lease, later in after.items()
            if lease in before and before[lease].loses_anybody(later)
        }

    def may_hold(self, leases: Iterable[str]) -> bool:
        """Returns True if a chain with these leases may carry a connection of one of them."""
        return bool(self._shrunk) and any(map(self._is_affected, leases))

    def _is_affected(self, lease: str) -> bool:
        match lease.split("/"):
            case [service, place, protocol, "caller", _, name]:
                versions = self._shrunk.get(f"{service}/{place}/{protocol}/shared")
                return versions is not None and versions[0].loses(unquote(name), versions[1])
            case _:
                return lease in self._shrunk


def _generation(disconnects: Iterable[Disconnect], cutoffs: int) -> int:
    return cutoffs * _CUTOFF_STEP + max((row.generation for row in disconnects), default=0)
