"""Closes the connections of services whose filter chain has lost a lease (docs/design/envoy.md)."""

from collections.abc import Mapping
from typing import Any

from proconsul.mesh.envoy.admitted_callers import AdmittedCallers
from proconsul.mesh.envoy.callees import ALL_CHAINS, ListenerCallees, pop_callees
from proconsul.mesh.envoy.caller_leases import LostCallers
from proconsul.mesh.envoy.leases import Leases, are_renewed, has_leases, pop_leases
from proconsul.util.address import Address
from tests.support.simulation.kernel import Process

DRAIN_S = 1.0


class LeasedConnections:
    def __init__(self, process: Process) -> None:
        self._process = process
        self._open: dict[Any, tuple[Address, Any]] = {}
        self._listeners: Mapping[Address, Any] = {}
        self._callees: dict[Address, ListenerCallees] = {}

    def track(self, address: Address, chain: Any, stream: Any) -> None:
        if has_leases(chain) or chain.name == "services" or self._callees[address].by_chain:
            self._open[stream] = address, chain
            stream.on_lost = lambda: self._open.pop(stream, None)

    def update(self, listeners: Mapping[Address, Any]) -> None:
        renewed: dict[Address, dict[str, int | None]] = {at: {} for at, _ in self._open.values()}
        for address in renewed.keys() & listeners.keys():
            for leases in map(_leases, listeners[address].filter_chains):
                renewed[address] |= leases.renewed | leases.held
        before, self._listeners = self._listeners, listeners
        lost = {at: LostCallers(_admitted(before, at), _admitted(listeners, at)) for at in renewed}
        cut = self._update_callees()
        for stream, (address, chain) in list(self._open.items()):
            held = _leases(chain).held
            is_cut = not cut.get(address, set()).isdisjoint({chain.name, ALL_CHAINS})
            if is_cut or not are_renewed(held, renewed[address]) or lost[address].may_hold(held):
                del self._open[stream]
                self._process.call_later(DRAIN_S, stream.abort)

    def _update_callees(self) -> dict[Address, set[str]]:
        """Returns the chains of each listener that may lead to a machine that has just been revoked."""
        before, self._callees = self._callees, {}
        cut = {}
        for address, listener in self._listeners.items():
            earlier = before.get(address, ListenerCallees())
            later = pop_callees(type(listener)(metadata=listener.metadata))
            cut[address] = earlier.cut_chains(later)
            self._callees[address] = later.including(
                earlier, earlier.by_chain.keys() - cut[address]
            )
        return cut


def _admitted(listeners: Mapping[Address, Any], address: Address) -> dict[str, AdmittedCallers]:
    chains = listeners[address].filter_chains if address in listeners else ()
    return {name: row for chain in chains for name, row in _leases(chain).admitted.items()}


def _leases(chain: Any) -> Leases:
    return pop_leases(type(chain)(name=chain.name, metadata=chain.metadata))
