"""Decides where a gateway listens besides port 8443 of its machine's address.

The decision is made only when the operator gives `-wan-address`, and the stamp keeps it. So no upgrade and no
other option of `setup` opens a port.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from copy import replace

from proconsul.domain.enrolment.machines import EDGE
from proconsul.host import system as host
from proconsul.host.setup.spec import EDGE_READY_PORT, WEB_PORTS, MachineSpec
from proconsul.host.stamp import Stamp, listeners_of
from proconsul.net.local_addresses import can_bind, is_routable
from proconsul.settings.network import Ports
from proconsul.util.address import Address, host_port, is_ip, parse_host_port
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GATEWAY_PORT


def with_listeners(
    spec: MachineSpec, saved: Stamp | None, ports: Ports, *, is_given: bool
) -> MachineSpec:
    """Returns the spec with its `wan_listeners`. `is_given` says that the operator has named the address.

    The port of the previous WAN address stays open until the next change, because an outbound-only site
    learns the new address only through the old one.
    """
    if spec.wan_address is None:
        return spec
    present = listeners_of(saved)
    kept = list(saved.wan_listeners if saved else ())
    busy = None
    if is_given:
        if saved and saved.wan_address != host_port(spec.wan_address):
            former_port = parse_host_port(saved.wan_address or ":0")[1]
            is_open = former_port != GATEWAY_PORT
            kept = [address for address in present if is_open and address[1] == former_port]
        for address in _wanted(spec, has_others=bool(kept)):
            if address in present or _is_free(spec, address, ports):
                kept.append(address)
            elif address[1] == spec.wan_address[1]:
                busy = address[1]
    of_edge = WEB_PORTS if EDGE in spec.roles else ()
    usable = {at for at in kept if at[1] not in of_edge and (not at[0] or can_bind(at[0]))}
    return replace(spec, wan_listeners=tuple(sorted(usable)), busy_wan_port=busy)


def _wanted(spec: MachineSpec, *, has_others: bool) -> Iterator[Address]:
    """Yields both ports on the machine's address, and on its others that the WAN address names."""
    assert spec.wan_address
    name, port = spec.wan_address
    if port == GATEWAY_PORT and not has_others:
        return
    if port != GATEWAY_PORT:
        yield "", port
    for address in _own_addresses(name) - {spec.machine.address}:
        yield address, port
        yield address, GATEWAY_PORT


def _own_addresses(name: str) -> set[str]:
    if is_ip(name):
        return set(filter(can_bind, [name]))
    with suppress(OSError, ValueError):  # The name need not resolve here.
        found = {str(row[4][0]) for row in socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)}
        return {address for address in found if is_routable(address) and can_bind(address)}
    return set()


def _is_free(spec: MachineSpec, address: Address, ports: Ports) -> bool:
    """The agent and the edge may not run yet."""
    of_agent = (ports.server, ports.serf_lan, ports.serf_wan, ports.http, ports.grpc, ports.dns)
    if address[1] in (*of_agent, ports.https, ports.grpc_tls, EDGE_READY_PORT):
        return False
    try:
        host.check_port((address[0] or spec.machine.address, address[1]))
    except CommandError:
        return False
    return True
