"""Relays, spokes and links in a history: what the operator does about them, and what must hold.

The rules are those of docs/how-to/add-a-site.md. They do not use the product's `Topology`, which they check.

- If a link fails in a working federation and every pair still has a route, calls and writes pass 15 seconds
  later, and replication follows.
- All servers have the same relays and spokes, and only a command has changed them.
- No stream or check passes a gateway twice, or more than two relays.
- Within a minute after the last link is repaired, new calls and pooled RPCs take the direct link.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import permutations
from typing import NamedTuple

from tests.support.histories.ledger import Ledger
from tests.support.simulation.machine import Machine
from tests.support.simulation.network import WAN_DELAY_S, Trail

SWITCH_S = 15
"""How long traffic may take to leave a broken link. docs/design/tunnels.md promises and derives it."""
RETURN_S = 60
"""How long traffic may take to return to a repaired link."""


class Setting(NamedTuple):
    relays: tuple[str, ...] = ()
    spokes: tuple[str, ...] = ()

    @classmethod
    def of(cls, server: Machine) -> Setting:
        """Reads the server's own copy, which works without a leader and a primary."""
        assert hasattr(getattr(server.running.get("agent"), "program", None), "_agent"), (
            f"{server} is down"
        )
        topology = server.agent.core.server.context.membership.current.roles.topology
        return cls(topology.relays, topology.spokes)

    def is_direct(self, *pair: str) -> bool:
        return not {*pair} & {*self.spokes} or bool({*pair} & {*self.relays})


class Routes:
    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._federation = ledger.federation
        self._named: set[str] = set()
        """The datacenters that an operator has ever named as relays."""
        self._promised = Setting()
        """It must prevail as long as one of `ledger.knows_setting` has its disk."""
        self.given_by_via: set[tuple[Machine, Machine]] = set()
        """Servers, and the gateways that `setup -via` has told them to dial."""
        self.lasting: set[tuple[str, str]] = set()
        """The broken links that a repair leaves alone, as long as every pair has a route."""

    @property
    def _servers(self) -> list[Machine]:
        return [machine for machine in self._ledger.machines if machine.is_server]

    # -- the operator

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Surrounds a command that may change the setting. If servers disagreed before, any copy may win."""
        ledger = self._ledger
        federation = self._federation
        has_agreed = False
        with suppress(AssertionError):
            has_agreed = len(set(map(Setting.of, self._servers))) == 1
        ledger.knows_setting = set()
        yield
        if has_agreed and self._named:
            leader = federation.leader(federation.primary)
            self._promised = Setting.of(leader)
            ledger.knows_setting = {leader}

    def set_relays(self, *names: str) -> None:
        self._named.update(names)
        if not names:
            self._federation.spokes.clear()
        with self.changing():
            self._federation.set_relays(*names)

    def set_spoke(self, name: str, *, is_spoke: bool) -> None:
        federation = self._federation
        if not is_spoke:
            federation.spokes.discard(name)
        with self.changing():
            federation.server().run(f"federation site -spoke={str(is_spoke).lower()} {name}")
        if is_spoke:
            federation.spokes.add(name)

    def adjust_firewalls(self) -> None:
        """Opens the links that the primary's setting needs, and closes others once all servers have it."""
        federation = self._federation
        with suppress(AssertionError):
            setting = Setting.of(federation.server())
            federation.relays |= {*setting.relays}
            federation.spokes &= {*setting.spokes}
            self.setting_holds()
            federation.relays = {*setting.relays}
            federation.spokes = {*setting.spokes}

    def repair_links(self) -> None:
        """Repairs lasting failures, too, until every pair has a route."""
        self.adjust_firewalls()
        self._federation.broken_links = set(self.lasting)
        while self.lasting and not self.all_have_routes():
            self.lasting.remove(min(self.lasting))
            self._federation.broken_links = set(self.lasting)

    def all_have_routes(self) -> bool:
        names = self._ledger.datacenters
        setting = self._promised
        works = self._federation.has_link
        with suppress(AssertionError):
            setting = Setting.of(self._federation.server())
        relays = [name for name in setting.relays if name in names]

        def has_route(a: str, b: str) -> bool:
            if setting.is_direct(a, b):
                return works(a, b) or any(
                    works(a, by) and works(by, b) for by in {*relays} - {a, b}
                )
            return any(works(a, by) and has_route(by, b) for by in relays)

        return all(has_route(a, b) for a, b in permutations(names, 2))

    # -- invariants

    def setting_holds(self) -> None:
        """All servers have the same relays and spokes, and only a command has changed them."""
        ledger = self._ledger
        copies = {server: Setting.of(server) for server in self._servers}
        setting, *others = set(copies.values())
        assert not others, f"no single setting of relays: {copies}"
        assert setting == self._promised or not ledger.knows_setting, (
            f"{self._promised} became {setting}"
        )
        self._promised = setting
        ledger.knows_setting = {*copies}

    def streams_keep_to_routes(self) -> None:
        """No stream, not even a check, loops or is forwarded by a third datacenter that was never named.

        A server may itself dial a former primary by its `primary_gateways`, or the gateway of `setup -via`.
        """
        for trail in self._federation.network.trails:
            assert len({*trail.gateways}) == len(trail.gateways), f"a loop: {trail}"
            # The first relay removes at most two PROXY headers, and the second removes one.
            assert trail.transits <= 3, f"more than two relays: {trail}"
            configured = {trail.gateways[0].datacenter}
            if (trail.origin, trail.gateways[0]) not in self.given_by_via:
                configured &= self._federation.open_to_servers
            assert _crossed(trail) <= self._named | configured, (
                f"a stream crosses a datacenter that is no relay: {trail}"
            )

    def traffic_flows(self) -> None:
        """Calls and writes pass between all datacenters at the first attempt, and a policy is replicated."""
        federation = self._federation
        self._call_all()
        assert federation.is_connected()
        name = f"probe{federation.now * 1000:.0f}"
        federation.server().put("/v1/acl/policy", {"Name": name})

        def is_replicated() -> bool:
            return all(server.get(f"/v1/acl/policy/name/{name}?stale") for server in self._servers)

        federation.until(is_replicated, 3)

    def traffic_is_direct(self) -> None:
        """New calls take their first choice. So do RPCs on pooled connections, as their duration shows."""
        federation = self._federation
        setting = self._promised
        started = federation.network.kernel.now
        self._call_all()
        for trail, seen_at in federation.network.trails.items():
            pair = trail.origin.datacenter, trail.gateways[-1].datacenter
            if seen_at > started and trail.name.startswith("api.") and _crossed(trail):
                allowed = () if setting.is_direct(*pair) else setting.relays[:1]
                assert _crossed(trail) == {*allowed}, f"a call still takes a detour: {trail}"
        for a, b in permutations(self._ledger.datacenters, 2):
            for server in federation.servers(a) if setting.is_direct(a, b) else ():
                fastest_s = min(self._round_trip_s(server, b) for _ in range(4))
                assert fastest_s < 4 * WAN_DELAY_S, f"RPCs of {server} to {b} still take a detour"

    def _round_trip_s(self, server: Machine, datacenter: str) -> float:
        started = self._federation.now
        server.get(f"/v1/status/leader?dc={datacenter}")
        return self._federation.now - started

    def _call_all(self) -> None:
        for (web, _), (_, api) in permutations(self._ledger.services.values(), 2):
            assert web.calls(api), f"{web.label} does not reach {api.label}"


def _crossed(trail: Trail) -> set[str]:
    """Returns the datacenters that have forwarded a stream of another one to a further gateway."""
    return {gateway.datacenter for gateway in trail.gateways[:-1]} - {trail.origin.datacenter}
