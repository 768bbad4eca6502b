"""Follows a machine's assignment of devices, and keeps its registrations and its files equal to it.

Only a response of the servers changes the assignment, so a site that is cut off keeps what it has. A machine
without devices has one blocking query, and no timer. One with devices looks at its own addresses and at
root's settings every `LOOK_S`. Until it has noticed a new address, the firewall keeps Envoy away from that.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Set
from contextlib import suppress
from copy import replace
from pathlib import Path

from proconsul.agent.devices import files
from proconsul.agent.devices.definitions import definition_of
from proconsul.agent.devices.files import StoredDevices
from proconsul.agent.devices.plan import (
    Answer,
    ServingFacts,
    addresses_of,
    host_names,
    plan,
    udp_addresses,
)
from proconsul.agent.devices.registry import DeviceRegistry
from proconsul.domain.enrolment.devices import AssignmentQuery, DeviceAssignment
from proconsul.domain.errors import DomainError, UnknownMethodError
from proconsul.net import outbound
from proconsul.net.local_addresses import is_broadcast, is_own, parse_ip
from proconsul.rpc import methods
from proconsul.rpc.follow import FIRST_RETRY_S, follow
from proconsul.runtime.backoff import Backoff
from proconsul.runtime.listeners import listeners
from proconsul.runtime.scope import TaskScope, run_concurrently
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.address import is_ip
from proconsul.util.refusal import Refusal
lazy from proconsul.agent.agent import Agent

log = logging.getLogger("proconsul.agent")

LOOK_S = 2.0
RESOLVE_S = 10.0
RETRY_S_MAX = 10.0
OLD_SERVERS_S = 120.0
"""The pause after servers that lack the query, since every idle machine sends it."""


class DeviceKeeper:
    """Call `restore` while the agent starts, and then `run`."""

    def __init__(
        self, agent: Agent, config_dir: Path, data_dir: Path, on_adoption: Callable[[], None]
    ) -> None:
        """Reads the stored state, so that the agent's start already leaves adopted files out."""
        self._agent = agent
        self._machine_file = config_dir / files.MACHINE_FILE
        self._data_dir = data_dir
        self._on_adoption = on_adoption
        self._registry = DeviceRegistry(agent.registrations, agent.configured, agent.local)
        stored = files.STATE_FORMAT.read_or_ignore(data_dir / files.STATE_FILE)
        self._state = self._saved = stored or StoredDevices()
        agent.configured.adopted = set(self._state.adopted)
        self._assignment = DeviceAssignment(
            networks=self._state.networks, devices=self._state.devices
        )
        self._answers: dict[str, Answer] = {
            device.address: (place.address,)
            for device, place in self._state.served_devices()
            if not is_ip(device.address)
        }
        self._applied: tuple[ServingFacts, str] | None = None
        """The facts and the token of the present registrations."""
        self._changed = asyncio.Event()
        self._has_new_names = asyncio.Event()

    def serves(self, secret: str, name: str | None) -> bool:
        """Returns True for the agent's own token, if it is assigned this device, or any one for None."""
        is_own_token = bool(secret) and secret == self._agent.tokens.agent
        return is_own_token and any(name in (None, row.name) for row in self._assignment.devices)

    def trigger(self) -> None:
        """Causes a new look at the machine, as after a reload."""
        self._changed.set()

    async def restore(self) -> None:
        """Registers what was served before the restart. A running Envoy would otherwise lose it.

        The others wait for `run`, because they may have the ID of a service that is not restored yet.
        """
        facts = await self._observe()
        served = tuple(device for device, _ in self._state.served_devices())
        await self._register(replace(facts, devices=served))

    async def run(self) -> None:
        """Runs until it is cancelled."""
        async with TaskScope("devices") as scope:
            _ = scope.supervise("assignment", self._follow_assignment)
            _ = scope.supervise("names", self._follow_names)
            while True:
                self._changed.clear()
                await self._agent.registrations.in_order(self._reconcile)
                is_idle = not self._assignment.devices and self._saved == self._state
                await wait_for_event(self._changed, None if is_idle else LOOK_S)

    # -- inputs ----------------------------------------------------------------------------

    async def _follow_assignment(self) -> None:
        agent = self._agent

        async def fetch(index: int) -> DeviceAssignment:
            query = AssignmentQuery(
                datacenter=agent.settings.identity.datacenter,
                token=agent.tokens.agent,
                min_query_index=index,
            )
            with suppress(UnknownMethodError):
                return await agent.core.call(methods.MACHINES_DEVICES, query)
            await asyncio.sleep(OLD_SERVERS_S)
            raise DomainError("the servers are too old for declared devices")

        def report(error: Exception) -> None:
            log.debug("cannot read this machine's declared devices: %s", error)

        async for assignment in follow(fetch, report, Backoff(FIRST_RETRY_S, RETRY_S_MAX)):
            self._assignment = assignment
            self._changed.set()
            if host_names(assignment.devices) != self._answers.keys():
                self._has_new_names.set()

    async def _follow_names(self) -> None:
        """It runs apart from the registrations, so that a slow resolver delays no removal."""
        while True:
            self._has_new_names.clear()
            names = host_names(self._assignment.devices)
            self._answers = {name: self._answers[name] for name in names & self._answers.keys()}
            await run_concurrently("lookups", map(self._resolve, names))
            await wait_for_event(self._has_new_names, RESOLVE_S if names else None)

    async def _resolve(self, name: str) -> None:
        """After a failure, the name keeps its last addresses."""
        earlier = self._answers.get(name)
        answer: Answer
        try:
            answer = tuple(sorted(set(await outbound.addresses_of(name, "device"))))
        except OSError as error:
            failure = Refusal(f"{name} does not resolve: {error.strerror or error}")
            answer = earlier if isinstance(earlier, tuple) else failure
        if answer != earlier:
            self._answers[name] = answer
            self._changed.set()

    async def _observe(self) -> ServingFacts:
        machine = await asyncio.to_thread(self._read_machine) if self._assignment.devices else None
        devices = self._assignment.devices
        answers = (addresses_of(device, self._answers) for device in devices)
        addresses = {address for row in answers if isinstance(row, tuple) for address in row}
        served = {place.address for place in self._state.served.values()}
        holders = {device.name: self._registry.holder_of(device.name) for device in devices}
        return ServingFacts(
            networks=self._assignment.networks,
            devices=devices,
            machine=machine,
            answers=dict(self._answers),
            own_addresses=own_addresses(addresses, served),
            broadcasts=frozenset(filter(is_broadcast, udp_addresses(devices, self._answers))),
            occupied={name: row for name, row in holders.items() if isinstance(row, Refusal)},
            adoptable={name: row for name, row in holders.items() if isinstance(row, int)},
            adopted=frozenset(self._agent.configured.adopted),
        )

    def _read_machine(self) -> files.MachineSettings | None:
        """A passing error, such as a lack of descriptors, must not end the devices' calls."""
        try:
            return files.MACHINE_FORMAT.read(self._machine_file)
        except OSError as error:
            log.debug("cannot read %s: %s", self._machine_file, error)
            return self._applied[0].machine if self._applied else None

    def _free_ports(self) -> Iterator[int]:
        """Yields ports for new sidecars. Those that this plan frees wait for the next one."""
        taken = {row.port for row in self._agent.local.services().values() if row.kind}
        taken |= {place.sidecar_port for place in self._state.served.values()}
        first, last = self._agent.settings.ports.sidecar_range
        ports = range(max(first, 1), last + 1)
        yield from (port for port in ports if port not in taken and not listeners(port))

    # -- effects ---------------------------------------------------------------------------

    async def _reconcile(self) -> None:
        facts = await self._observe()
        if self._applied != (facts, self._agent.tokens.agent) or self._registry.lost():
            await self._register(facts, saves=True)
        elif self._saved != self._state:
            await self._save()

    async def _register(self, facts: ServingFacts, *, saves: bool = False) -> None:
        earlier = self._state
        self._state, refusals = plan(facts, earlier, self._free_ports())
        if saves and self._saved != self._state:
            await self._save()
        token = self._agent.tokens.agent
        served = {
            device.name: definition_of(
                device,
                place,
                shared_envoy=facts.machine.shared_envoy,
                token=token,
                data_dir=self._data_dir,
            )
            for device, place in self._state.served_devices()
            if facts.machine
        }
        await self._registry.apply(served, refusals, token)
        self._applied = facts, token
        if self._state.adopted != earlier.adopted:
            self._on_adoption()

    async def _save(self) -> None:
        """A full disk must not keep a removed device reachable, so this only logs its failure."""
        state = self._state
        try:
            await asyncio.to_thread(files.save, self._data_dir, state)
        except OSError as error:
            log.error("cannot store this machine's declared devices: %s", error)
        else:
            self._saved = state


def own_addresses(addresses: Set[str], served: Set[str]) -> frozenset[str]:
    """Returns those that lead to this machine. If the kernel cannot be asked, only the `served` ones pass."""
    return frozenset(
        address
        for address in addresses
        if (ip := parse_ip(address)) is None or is_own(ip, if_unknown=address not in served)
    )
