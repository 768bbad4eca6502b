"""Which datacenters dial each other, and through which they go otherwise (ADR 45)."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Annotated

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.options import WriteRequest

RELAYS_MAX = 8
"""Each relay adds health checks for every pair of datacenters that has a direct link."""


class Topology(Struct, frozen=True, order=True):
    """The default is a full mesh without detours. The greater of two copies wins."""

    version: int = 0
    """It grows with each change, and is at least the Unix time of an operator's change in seconds."""
    relays: tuple[str, ...] = ()
    """In the order of preference."""
    spokes: tuple[str, ...] = ()
    """Sorted, and disjoint from `relays`. It is empty if there are no relays."""

    def changed(self, relays: Iterable[str], spokes: Iterable[str], now_s: int = 0) -> Topology:
        """Returns the next version, or this one if nothing changes."""
        ordered = tuple(dict.fromkeys(relays))
        declared = tuple(sorted(set(spokes).difference(ordered))) if ordered else ()
        if (ordered, declared) == (self.relays, self.spokes):
            return self
        return Topology(max(self.version + 1, now_s), ordered, declared)

    def without(self, names: Collection[str]) -> Topology:
        """Returns the topology after the removal of these datacenters."""
        return self.changed(
            (name for name in self.relays if name not in names), set(self.spokes) - {*names}
        )

    def has_link(self, source: str, destination: str) -> bool:
        """Returns True if the gateways of two datacenters are meant to reach each other directly."""
        pair = {source, destination}
        return len(pair) == 1 or pair.isdisjoint(self.spokes) or not pair.isdisjoint(self.relays)

    def next_hops(self, source: str, destination: str) -> tuple[str, ...]:
        """Returns the datacenters whose gateways `source` dials for `destination`, the preferred first."""
        direct = (destination,) if self.has_link(source, destination) else ()
        return *direct, *(name for name in self.relays if name not in (source, destination))

    def applies(self, source: str, destination: str, *, runs_consul: bool) -> bool:
        """Returns False if `destination` runs Consul, unless it is a relay or either end is a spoke."""
        has_role = destination in self.relays or destination in self.spokes
        return has_role or source in self.spokes or not runs_consul

    def cut_off(self, lost: Collection[str]) -> tuple[str, ...]:
        """Returns the spokes that reach nobody without these datacenters."""
        has_relay = any(name not in lost for name in self.relays)
        return () if has_relay else tuple(name for name in self.spokes if name not in lost)


class RelaysRequest(WriteRequest, frozen=True):
    """Changes the topology. `relays` replaces the list unless it is None."""

    datacenter: str = ""
    relays: tuple[str, ...] | None = None
    add_spokes: tuple[str, ...] = ()
    remove_spokes: tuple[str, ...] = ()
    add_outbound_only: Annotated[tuple[str, ...], Capability.REACHABILITY] = ()
    remove_outbound_only: Annotated[tuple[str, ...], Capability.REACHABILITY] = ()
    add_often_offline: Annotated[tuple[str, ...], Capability.REACHABILITY] = ()
    remove_often_offline: Annotated[tuple[str, ...], Capability.REACHABILITY] = ()

    @property
    def declared(self) -> tuple[str, ...]:
        """The datacenters whose reachability it changes."""
        added = *self.add_outbound_only, *self.add_often_offline
        return *added, *self.remove_outbound_only, *self.remove_often_offline


class RelaysResponse(GoStruct, frozen=True):
    """The topology in force. If there is a `refusal`, nothing was changed."""

    relays: tuple[str, ...] = ()
    spokes: tuple[str, ...] = ()
    refusal: str = ""
    outbound_only: tuple[str, ...] = ()
    often_offline: tuple[str, ...] = ()
    branches: tuple[str, ...] = ()
