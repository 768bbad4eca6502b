"""Says which datacenters dial each other directly, and through which they go otherwise.

By default, the gateways of all datacenters reach each other. Many networks do not allow that, and with many
sites it costs too much. So an operator can name *relays*, whose gateways forward the traffic of others, and
*spokes*, which have links only to relays. A relay is never a spoke, and there are no spokes without a relay.

With the relays `r1` and `r2` in this order, the spokes `s1` and `s2`, and the ordinary `a` and `b`:

    from    to    direct link    next hops, the preferred first
    a       b     yes            b, r1, r2
    s1      r2    yes            r2, r1
    r1      s1    yes            s1, r2
    s1      a     no             r1, r2
    s1      s2    no             r1, r2

Links are symmetric. Relays also serve as detours for a direct link that has failed.

See docs/design/tunnels.md.
"""

from collections.abc import Collection, Iterable
from typing import Annotated

from msgspec import Struct

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.options import WriteRequest

RELAYS_MAX = 8
"""Each relay adds health checks for every pair of datacenters that has a direct link."""


class Topology(Struct, frozen=True, order=True):
    """The relays and the spokes. Of two copies, the later version wins. The default is a full mesh."""

    version: int = 0
    """It grows with each change, and is at least the Unix time of an operator's change in seconds."""
    relays: tuple[str, ...] = ()
    """In the order of preference."""
    spokes: tuple[str, ...] = ()
    """Sorted, and disjoint from `relays`. It is empty if there are no relays."""

    def changed(self, relays: Iterable[str], spokes: Iterable[str], now_s: int = 0) -> Topology:
        """Returns the topology with these relays and spokes, or this one if that changes nothing.

        A name in both lists becomes a relay, and all spokes are dropped if there is no relay. The new version
        is the old one plus 1, or `now_s` if that is higher.
        """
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
        """Returns True if `source` routes to `destination` by `next_hops`, and False if it just dials it.

        `runs_consul` says whether the destination runs Consul, whose gateways do not answer our health
        checks. Such a datacenter is dialled directly, unless it is a relay or a spoke, or the source is a
        spoke.
        """
        has_role = destination in self.relays or destination in self.spokes
        return has_role or source in self.spokes or not runs_consul

    def cut_off(self, lost: Collection[str]) -> tuple[str, ...]:
        """Returns the remaining spokes if all relays are among the `lost` datacenters, and otherwise none."""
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
