"""Closes the connections of services whose filter chain has lost a lease (ADR 49)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from proconsul.mesh.envoy.leases import Leases, are_renewed, has_leases, pop_leases
from proconsul.util.address import Address
from tests.support.simulation.kernel import Process

DRAIN_S = 1.0


class LeasedConnections:
    def __init__(self, process: Process) -> None:
        self._process = process
        self._open: dict[Any, tuple[Address, Any]] = {}

    def track(self, address: Address, chain: Any, stream: Any) -> None:
        if has_leases(chain) or chain.name == "services":
            self._open[stream] = address, chain
            stream.on_lost = lambda: self._open.pop(stream, None)

    def update(self, listeners: Mapping[Address, Any]) -> None:
        renewed: dict[Address, dict[str, int | None]] = {at: {} for at, _ in self._open.values()}
        for address in renewed.keys() & listeners.keys():
            for leases in map(_leases, listeners[address].filter_chains):
                renewed[address] |= leases.renewed | leases.held
        for stream, (address, chain) in list(self._open.items()):
            if not are_renewed(_leases(chain).held, renewed[address]):
                del self._open[stream]
                self._process.call_later(DRAIN_S, stream.abort)


def _leases(chain: Any) -> Leases:
    return pop_leases(type(chain)(name=chain.name, metadata=chain.metadata))
