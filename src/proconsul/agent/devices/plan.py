"""Decides which of its assigned devices a machine serves, at which address and port. There is no I/O here.

The servers have applied the centre's networks to the IP addresses in the entry. The machine applies them
again, also to the addresses of a host name, and adds its own bounds. Envoy and the checks get only an address
that has passed, and never resolve a declared name themselves.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec import Struct

from proconsul.agent.devices.files import DevicePlacement, MachineSettings, StoredDevices
from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.domain.mesh.device_networks import address_problem, broadcast_problem
from proconsul.net.local_addresses import is_routable
from proconsul.util.address import is_ip
from proconsul.util.refusal import Refusal

type Answer = tuple[str, ...] | Refusal
"""The IP addresses of a host name, or why it has none."""

UNRESOLVED = Refusal("its name is not resolved yet")
_NO_ENVOY = Refusal("the machine has no shared Envoy: run `proconsul setup` there")
_NO_PORT = Refusal("no port from ports.sidecar_min_port to sidecar_max_port is free")


class ServingFacts(Struct, frozen=True):
    """Everything on which a plan depends, apart from the earlier one and the ports in use."""

    networks: tuple[str, ...]
    devices: tuple[Device, ...]
    machine: MachineSettings | None
    answers: Mapping[str, Answer] = {}
    """By host name."""
    own_addresses: frozenset[str] = frozenset()
    """Those of the devices' addresses that lead to this machine."""
    broadcasts: frozenset[str] = frozenset()
    """Those of the `udp_addresses` that lead to a whole subnet of this machine."""
    occupied: Mapping[str, Refusal] = {}
    """The devices whose ID another registration has."""
    adoptable: Mapping[str, int] = {}
    """The devices that `services add` has put into the shared Envoy, each with its sidecar's port."""
    adopted: frozenset[str] = frozenset()


class ServingPlan(NamedTuple):
    state: StoredDevices
    refusals: dict[str, Refusal]
    """By the name of each device that is not served."""


def plan(facts: ServingFacts, earlier: StoredDevices, free_ports: Iterator[int]) -> ServingPlan:
    """Returns what to serve. A device keeps its sidecar's port, and its address while DNS still has it."""
    served: dict[str, DevicePlacement] = {}
    refusals: dict[str, Refusal] = {}
    for device in facts.devices:
        placed = _place(device, facts, earlier.served.get(device.name), free_ports)
        if isinstance(placed, Refusal):
            refusals[device.name] = placed
        else:
            served[device.name] = placed
    adopted = facts.adopted.union(served.keys() & facts.adoptable.keys())
    return ServingPlan(StoredDevices(facts.networks, facts.devices, served, adopted), refusals)


def _place(
    device: Device, facts: ServingFacts, earlier: DevicePlacement | None, free_ports: Iterator[int]
) -> DevicePlacement | Refusal:
    if facts.machine is None:
        return _NO_ENVOY
    if conflict := facts.occupied.get(device.name):
        return conflict
    answer = addresses_of(device, facts.answers)
    if isinstance(answer, Refusal):
        return answer

    # The present address comes first, and then IPv4, as Envoy prefers it for added services.
    present = earlier.address if earlier else ""
    ranked = sorted(answer, key=lambda address: (address != present, ":" in address, address))
    problems = {address: _problem(device, address, facts, facts.machine) for address in ranked}
    address = next((address for address, problem in problems.items() if not problem), "")
    if not address:
        origin = "" if is_ip(device.address) else f"{device.address} resolves to {ranked[0]}, and "
        return Refusal(f"{origin}{problems[ranked[0]]}")

    kept_port = earlier.sidecar_port if earlier else facts.adoptable.get(device.name)
    port = kept_port or next(free_ports, 0)
    return DevicePlacement(address, port) if port else _NO_PORT


def addresses_of(device: Device, answers: Mapping[str, Answer]) -> Answer:
    """Returns all addresses at which a device may be, before any bound is applied."""
    return (device.address,) if is_ip(device.address) else answers.get(device.address, UNRESOLVED)


def udp_addresses(devices: Iterable[Device], answers: Mapping[str, Answer]) -> set[str]:
    """Returns all addresses to which datagrams may go."""
    found = (addresses_of(device, answers) for device in devices if device.port_list.udp)
    return {address for answer in found if isinstance(answer, tuple) for address in answer}


def host_names(devices: Iterable[Device]) -> set[str]:
    """Returns the addresses that need DNS."""
    return {device.address for device in devices if not is_ip(device.address)}


def _problem(
    device: Device, address: str, facts: ServingFacts, machine: MachineSettings
) -> Refusal | None:
    if problem := address_problem(address, facts.networks):
        return problem
    if address in facts.own_addresses:
        return Refusal(f"{address} is an address of this machine")
    if device.port_list.udp and (problem := broadcast_problem(address, facts.networks)):
        return problem
    if address in facts.broadcasts:
        return Refusal(f"{address} is the broadcast address of a subnet of this machine")
    if not is_routable(address):
        return Refusal(f"{address} means another host on each machine, such as a metadata service")
    if address_problem(address, machine.networks):
        allowed = ",".join(machine.networks) or "none"
        return Refusal(f"{address} is outside this machine's `setup -device-networks {allowed}`")
    return None
