"""Decides which mesh gateways lead to which datacenter. It has no I/O; others report to it and ask it.

There are three states, as in Consul's `agent/consul/gateway_locator.go`. A server of a secondary reaches
the primary through

1. the addresses in its configuration (`primary_gateways`, resolved by the agent),
2. the primary's gateways by WAN address, from replicated federation states,
3. the gateways of its own datacenter by LAN address. This is the normal state.

A leader leaves state 3 after three failures of federation-state replication in a row. Two things differ
from Consul: followers stay in state 3, since they do not replicate, and a server
whose Raft log already contains federation states starts in state 3. The gateways of the other states
remain candidates, at the end of the list.

Everything that influences the order of the gateways is in this file. `federation.transport.dialer` decides
when the next one is tried.

`setup` writes the gateways of the primary, or of a spoke's relays, into `primary_gateways`. That list is also
the last resort, as after the gateways of all datacenters have moved together. It may still lead through a
former primary or relay, until the operator updates it.
"""

import logging
import math
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from typing import override

from msgspec import Struct

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.federation.states import FederationState, addresses, exposed, usable
from proconsul.domain.federation.topology import Topology
from proconsul.util.address import Address, host_port
from proconsul.util.clock import Rng

log = logging.getLogger("proconsul.gateway_locator")

REPLICATION_FAILURES_BEFORE_BYPASS = 3
"""After this many failures in a row, a secondary's leader prefers the primary's gateways to its own."""

FAILURE_MEMORY_S = 60.0
"""For this long, a gateway that failed towards a datacenter is tried after the others, unless it works
again earlier."""

ADDRESSES_MAX = 512
"""How many gateways of one datacenter are used. Every dial ranks them, and Consul may list any number."""


class GatewaySource(Enum):
    """Where a gateway's address comes from."""

    CATALOG = "catalog"
    """Registered in our own datacenter."""
    REPLICATED = "replicated"
    """A gateway of the primary, from a federation state."""
    CONFIGURED = "configured"
    """A gateway of the primary, from `primary_gateways`."""


class Gateway(Struct, frozen=True, order=True):
    """The address of a gateway. The host may be a name."""

    address: Address
    source: GatewaySource = GatewaySource.CATALOG

    @override
    def __str__(self) -> str:
        return host_port(self.address)


class GatewayLocator:
    """Returns the gateways to a datacenter in the order to try them, for one server. It has no I/O.

    RPC and WAN gossip use it from two threads, so its tuples are replaced and never changed.
    `now` arguments are seconds on the monotonic clock.
    """

    def __init__(self, datacenter: str, primary: str, rng: Rng) -> None:
        self.datacenter = datacenter
        self.primary = primary
        self.configured_primary = primary
        """The datacenter for which `primary_gateways` was written. A promotion does not change it."""
        self.topology = Topology()
        """It applies from the next `update`. The gateways of relays then stand in for the primary's."""
        self.branches: frozenset[str] = frozenset()
        """Their addresses disqualify no gateway, because a branch may claim those of the primary."""
        self.is_outbound_only = False
        """Nobody can dial this datacenter, so it has to find a new or moved relay by itself."""
        self._unlinked: frozenset[Address] = frozenset()
        """Once relays were named: the gateways on no route to the primary, such as a former relay's."""
        self._rng = rng
        self._fallback: tuple[Address, ...] = ()
        self._replicated: tuple[Address, ...] = ()
        self._local: tuple[Address, ...] = ()
        self._registered: tuple[Address, ...] = ()
        """Our own datacenter's gateways, healthy or not."""
        self._last_registered: dict[str, tuple[Address, ...]] = {}
        """The last gateways that each datacenter had, by datacenter. Used only for explanations."""
        self._with_gateways: frozenset[str] = frozenset()
        self._failed: dict[tuple[Address, str], float] = {}
        self.bypassed: set[str] = set()
        """The datacenters that were dialled past our own gateways, until `RouteMonitor` has undone that."""
        self.dialled: set[str] = set()
        """The datacenters that got a new connection, until `RouteMonitor` has looked at its route."""
        self.redialled: set[str] = set()
        """The same for the datacenters whose new connection has replaced a broken one."""
        self.detoured: set[str] = set()
        """The datacenters for which `RouteMonitor` has last found a detour, or only a bypass."""
        self._replication_failures = 0
        self._is_leader = False
        self._logged = ""
        self._callbacks: list[Callable[[], None]] = []

    # -- reports from other parts ---------------------------------------------------------

    def set_fallback(self, found: Iterable[Address]) -> None:
        """Sets the addresses that `primary_gateways` resolves to now."""
        new = tuple(sorted(set(found)))
        if new != self._fallback:
            self._fallback = new
            log.info("updated fallback list of primary mesh gateways: %s", _render(new))
            self._changed()

    def update(
        self, states: Sequence[FederationState], catalog: Sequence[CheckServiceNode] | None = None
    ) -> None:
        """Sets the federation states, and the gateways in our own catalog, which may be newer."""
        by_datacenter = {state.datacenter: state.mesh_gateways or () for state in states}
        local = catalog if catalog is not None else by_datacenter.get(self.datacenter, ())
        new_local = addresses(usable(local)[:ADDRESSES_MAX], wan=False)
        hops = self.topology.next_hops(self.datacenter, self.primary)
        in_primary = usable(row for name in hops for row in by_datacenter.get(name, ()))
        new_replicated = addresses(in_primary[:ADDRESSES_MAX], wan=True)
        seen = {
            name: addresses(exposed(nodes)[:ADDRESSES_MAX], wan=name != self.datacenter)
            for name, nodes in (by_datacenter | {self.datacenter: local}).items()
        }
        self._registered = seen[self.datacenter]
        self._with_gateways = frozenset(name for name, nodes in by_datacenter.items() if nodes)
        self._last_registered |= {name: found for name, found in seen.items() if found}
        others = (
            self._last_registered.keys() - {*hops, *self.branches}
            if self.topology.version and in_primary
            else ()
        )
        self._unlinked = frozenset(at for name in others for at in self._last_registered[name])
        if (new_local, new_replicated) == (self._local, self._replicated):
            self._explain()
            return
        self._local = new_local
        self._replicated = new_replicated
        log.info(
            "new cached locations of mesh gateways: primary=%s local=%s",
            _render(new_replicated),
            _render(new_local),
        )
        self._changed()

    def set_leader(self, is_leader: bool) -> None:
        """Sets whether this server leads. Only a leader's replication influences the state."""
        self._is_leader = is_leader
        self._replication_failures = 0
        self._explain()

    def replication_succeeded(self) -> None:
        """Reports that the leader's replication reached the primary."""
        self._replication_failures = 0
        self._explain()

    def replication_failed(self) -> None:
        """Reports that the leader's replication did not reach the primary."""
        self._replication_failures += 1
        self._explain()

    def end_bypass(self, datacenter: str) -> None:
        """Reports that our own gateways lead to a datacenter again, so that they are tried first."""
        self.bypassed.discard(datacenter)
        if datacenter == self.primary:
            self._replication_failures = 0
            self._explain()

    def failed(self, gateway: Gateway, datacenter: str, now: float, reason: str) -> None:
        """Reports that a dial through `gateway` towards `datacenter` failed, so that it is tried last."""
        key = (gateway.address, datacenter)
        if key not in self._failed:
            log.warning(
                "mesh gateway %s failed towards %s and is now tried last: %s",
                gateway,
                datacenter,
                reason,
            )
        self._failed[key] = now
        if len(self._failed) > 4096:
            known = list(self._failed.items())
            self._failed = {key: at for key, at in known if now - at < FAILURE_MEMORY_S}

    def worked(self, gateway: Gateway, datacenter: str) -> None:
        """Reports that a dial through `gateway` towards `datacenter` succeeded."""
        self.dialled.add(datacenter)
        if gateway.source is not GatewaySource.CATALOG:
            self.bypassed.add(datacenter)
        if self._failed.pop((gateway.address, datacenter), None) is not None:
            log.info("mesh gateway %s works again towards %s", gateway, datacenter)

    # -- queries of the dialer and of the status report ----------------------------------

    @property
    def in_normal_state(self) -> bool:
        """True if the configured addresses are not needed: in state 3, and always in the primary."""
        return self.datacenter == self.primary or (bool(self._local) and not self._bypasses_local)

    @property
    def _bypasses_local(self) -> bool:
        return self._is_leader and self._replication_failures >= REPLICATION_FAILURES_BEFORE_BYPASS

    def is_own(self, address: Address) -> bool:
        """Returns True for the address of a present or last gateway of our own datacenter."""
        return address in self._local or address in self._last_registered.get(self.datacenter, ())

    def has_gateways(self, datacenter: str) -> bool:
        """Returns True if any gateway of the datacenter is registered, healthy or not."""
        return datacenter in self._with_gateways

    def on_change(self, callback: Callable[[], None]) -> None:
        """Calls `callback()` whenever the known gateways have changed."""
        self._callbacks.append(callback)

    def known(self, datacenter: str) -> list[Gateway]:
        """Returns all gateways that may lead to `datacenter`, in stable order, preferred sources first."""
        local = [Gateway(address, GatewaySource.CATALOG) for address in self._local]
        if datacenter != self.primary or self.datacenter == self.primary:
            return local
        direct = [Gateway(address, GatewaySource.REPLICATED) for address in self._replicated] + [
            Gateway(address, GatewaySource.CONFIGURED)
            for address in self._fallback
            if address not in self._replicated and address not in self._unlinked
        ]
        return direct + local if self._bypasses_local else local + direct

    def of_former_primary(self, datacenter: str) -> list[Gateway]:
        """Returns the configured gateways if they are those of a datacenter that seems to be deposed."""
        is_deposed = datacenter == self.configured_primary != self.primary
        return [Gateway(at, GatewaySource.CONFIGURED) for at in self._fallback if is_deposed]

    def last_resorts(self, datacenter: str, now: float) -> list[Gateway]:
        """Returns the gateways at which an outbound-only site fetches the record if all usual ones fail.

        They are the destination's own, although it may not have been a relay, and the configured ones.
        """
        if not self.is_outbound_only or datacenter in self.topology.spokes:
            return []
        if not all(self.is_failed(usual, datacenter, now) for usual in self.known(datacenter)):
            return []
        configured = (Gateway(at, GatewaySource.CONFIGURED) for at in self._fallback)
        return [*self.last_registered(datacenter), *configured]

    def unused(self) -> list[Gateway]:
        """Returns our own datacenter's gateways if none of them can be used, otherwise nothing.

        These are the unhealthy ones, or else those that were registered last. They explain the outage.
        """
        last = self._last_registered.get(self.datacenter, ())
        return [] if self._local else [Gateway(address) for address in last]

    def last_registered(self, datacenter: str) -> list[Gateway]:
        """Returns another datacenter's gateways by WAN address: the registered ones, or else the last."""
        last = self._last_registered.get(datacenter, ())
        return [Gateway(address, GatewaySource.REPLICATED) for address in last]

    def candidates(self, datacenter: str, now: float) -> list[Gateway]:
        """Returns the gateways in the order to try them; empty if none is known.

        Preferred sources come first, in random order within a source. Gateways that failed towards this
        datacenter within `FAILURE_MEMORY_S` come last, the oldest failure first.
        """
        ranked = self.known(datacenter)
        self._rng.shuffle(ranked)
        return sorted(ranked, key=lambda g: (self._failed_at(g, datacenter, now), self._tier(g)))

    def is_failed(self, gateway: Gateway, datacenter: str, now: float) -> bool:
        """Returns True if the last dial through it towards `datacenter` failed within `FAILURE_MEMORY_S`."""
        return self._failed_at(gateway, datacenter, now) > -math.inf

    def _failed_at(self, gateway: Gateway, datacenter: str, now: float) -> float:
        at = self._failed.get((gateway.address, datacenter))
        return at if at is not None and now - at < FAILURE_MEMORY_S else -math.inf

    def _tier(self, gateway: Gateway) -> int:
        is_local = gateway.source is GatewaySource.CATALOG
        return int(is_local) if self._bypasses_local else int(not is_local)

    def describe(self) -> str:
        """Explains the present choice to people."""
        if self.datacenter == self.primary:
            if not self._local:
                return self._describe_unused() or (
                    "no mesh gateway with meta consul-wan-federation=1 is registered and healthy "
                    "in this datacenter: start one with `connect envoy -gateway=mesh -register "
                    "-expose-servers`, or look at its check"
                )
            return "this is the primary: other datacenters are reached through our mesh gateways"
        if self._bypasses_local and self._local:
            return (
                "dialling the primary's mesh gateways directly: replication through the local "
                f"ones failed {REPLICATION_FAILURES_BEFORE_BYPASS} times in a row"
            )
        if self._local:
            return "dialling the primary datacenter through our local mesh gateways"
        if self._replicated:
            return "dialling the primary's mesh gateways: no local one is registered and healthy"
        if self._fallback:
            return "dialling the primary's mesh gateways from primary_gateways: none replicated yet"
        return (
            self._describe_unused()
            or "no mesh gateway is known: none configured, replicated or registered"
        )

    def _describe_unused(self) -> str:
        """Explains why our own datacenter's gateways are not used any more; "" if there never were any."""
        last = self._last_registered.get(self.datacenter)
        if not last:
            return ""
        places = _render(last)
        if self._registered:
            return (
                f"no mesh gateway of this datacenter is healthy (registered: {places}): look at its "
                "check"
            )
        return (
            f"the last mesh gateway of this datacenter ({places}) is not registered any more: "
            "register it again with `connect envoy -gateway=mesh -register -expose-servers`"
        )

    def _changed(self) -> None:
        self._explain()
        for callback in self._callbacks:
            callback()

    def _explain(self) -> None:
        choice = self.describe()
        if choice != self._logged:
            self._logged = choice
            log.info("%s", choice)


def _render(found: Iterable[Address]) -> str:
    return ", ".join(map(host_port, found)) or "none"
