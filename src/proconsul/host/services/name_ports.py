"""Finds the one port that a service has for its host name (ADR 59).

Instances declare it in their metadata, and a new one inherits it, so a deployment does not change it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import starmap
from typing import NamedTuple

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, models
from proconsul.domain.enrolment.namesakes import SHARED, listing
from proconsul.domain.mesh.config_entries.service_failover import NEAREST, SERVICE_FAILOVER
from proconsul.domain.mesh.local_listeners import declared_port
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import definition
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.util.refusal import Refusal

APPEAR_S = 5.0
POLL_S = 1.0
REQUEST_S = 3.0
LOOKUP_S = 6.0
"""After this time, no further datacenter is queried."""


class _Place(NamedTuple):
    datacenter: str
    peer: str = ""
    is_guess: bool = False
    """True if calls lead there only if `services add` has just added the service."""


@dataclass(slots=True)
class _Found:
    declared: set[int] = field(default_factory=set)
    listening: set[int] = field(default_factory=set)
    """The ports of the instances themselves, which count only if none declares one."""
    branches: set[str] = field(default_factory=set)
    unread: set[str] = field(default_factory=set)

    @property
    def ports(self) -> set[int]:
        return self.declared or self.listening

    def add(self, declared: int, listening: int) -> None:
        if 0 < listening < 1 << 16:
            self.listening.add(listening)
            self.declared |= {declared} - {0}


class _Catalogs:
    """The reads for one lookup. The catalogs of other branches are never read."""

    def __init__(self, machine: Installed) -> None:
        self.client = machine.agent(AgentTokenKind.DNS, REQUEST_S).using(stale=True)
        self.here = machine.config.datacenter
        self._added = definition.read_all(machine.folder)
        self._deadline = time.monotonic() + LOOKUP_S

    @cached_property
    def _branches(self) -> list[str]:
        return self.client.federation.branches()

    def find(self, name: str, places: Iterable[_Place]) -> _Found:
        """Reads one place after the other, until an instance declares the port."""
        found = _Found()
        for place in dict.fromkeys(places):
            try:
                self._read(name, place, found)
            except (ApiError, TimeoutError):
                found.unread.add(place.peer or place.datacenter)
            if found.declared:
                break
        return found

    def _read(self, name: str, place: _Place, found: _Found) -> None:
        if place == _Place(self.here):  # The catalog may not have these yet.
            for added in self._added:
                if added.name == name.lower():
                    found.add(added.name_port, added.port)
        if place.datacenter != self.here:
            if time.monotonic() >= self._deadline:
                raise TimeoutError
            if place.datacenter in self._branches:
                if not place.is_guess:
                    found.branches.add(place.datacenter)
                return
        for row in self.client.health.service(name, dc=place.datacenter, peer=place.peer or None):
            if (declared := declared_port(row.service.meta)) or not place.is_guess:
                found.add(declared, row.service.port)

    def failover(self, name: str) -> models.ServiceFailoverConfigEntry:
        """Returns the entry in force, which is empty if there is none. Raises `ApiError`."""
        read = self.client.config.get
        entry = read(SERVICE_FAILOVER, name) or read(SERVICE_FAILOVER, "*")
        return models.ServiceFailoverConfigEntry.from_raw(entry or {})

    def sharing(self, entry: models.ServiceFailoverConfigEntry) -> list[str]:
        """Returns the other datacenters that may have the shared service. Raises `ApiError`."""
        if entry.mode not in ("", NEAREST):
            return []
        names = entry.datacenters or self.client.catalog.datacenters()
        return [name for name in names if name not in (self.here, *entry.separate)]


def of_upstream(machine: Installed, upstream: DeclaredUpstream, *, waits: bool) -> int | Refusal:
    """Returns the port for the upstream's name, or the reason why the operator has to give it.

    With `waits`, it allows a new registration, intention or peering `APPEAR_S` to take effect.
    """
    deadline = time.monotonic() + (APPEAR_S if waits else 0)
    results = _find_upstream(machine, upstream)
    while (
        not any(found.ports or found.branches for found in results) and time.monotonic() < deadline
    ):
        time.sleep(POLL_S)
        results = _find_upstream(machine, upstream)
    ports = {port for found in results for port in found.ports}
    if len(ports) == 1:
        return ports.pop()
    if ports:
        return Refusal(f"its instances have the ports {_listed(ports)}")
    if branches := {name for found in results for name in found.branches}:
        return Refusal(f"a branch ({listing(branches)}) must not choose a port on this machine")
    if unread := {name for found in results for name in found.unread}:
        return Refusal(f"the catalog of {listing(unread)} cannot be read")
    if machine.is_in_branch():
        return Refusal("it is not registered, or no intention lets this branch call it")
    return Refusal("no instance with a port is registered")


def _find_upstream(machine: Installed, upstream: DeclaredUpstream) -> list[_Found]:
    """Other services count only if the upstream has no instance of its own, as after a redirect."""
    catalogs = _Catalogs(machine)
    targets = _targets(catalogs, upstream)
    own = catalogs.find(upstream.name, targets.pop(upstream.name))
    return [own] if own.ports else [own, *starmap(catalogs.find, targets.items())]


def _targets(catalogs: _Catalogs, upstream: DeclaredUpstream) -> dict[str, list[_Place]]:
    """Returns the places of the upstream itself and of those to which its calls lead, by service."""
    here = catalogs.here
    own = [_Place(upstream.datacenter.lower() or here, upstream.peer)]
    targets = {upstream.name: own}
    if upstream.peer:
        return targets
    with suppress(ApiError):
        chain = catalogs.client.mesh.discovery_chain(
            upstream.name, compile_dc=own[0].datacenter
        ).chain
        for target in chain.targets.values() if chain else ():
            place = _Place(here, target.peer) if target.peer else _Place(target.datacenter.lower())
            targets.setdefault(target.service, []).append(place)
        entry = catalogs.failover(upstream.name)
        if not (upstream.datacenter or here in entry.separate):  # The chain may lag behind.
            own += [_Place(name, is_guess=not entry.mode) for name in catalogs.sharing(entry)]
    return targets


def of_instance(
    machine: Installed, service: Definition, choice: str, requested: int, report: Progress
) -> int:
    """Returns the port that an instance declares, or 0 if it cannot know it yet. Raises `ApiError`.

    `choice` is `SHARED`, `SEPARATE` or empty, and `requested` is the value of `-name-port` or 0.
    """
    if not service.port:
        return 0
    added = [row for row in definition.read_all(machine.folder) if row.name == service.name]
    added.sort(key=lambda row: row.id != service.id)
    kept = next((row.name_port for row in added if row.name_port), 0)
    if kept and not requested and choice != SHARED:
        return kept
    catalogs = _Catalogs(machine)
    found = catalogs.find(service.name, _places_of_service(catalogs, service.name, choice))
    remedy = "give each of its instances the same -name-port"
    if requested:
        if others := found.declared - {requested}:
            report(
                f"==> The name of {service.name} had the port {_listed(others)}, which its present"
                f" callers keep. For new ones, {remedy}"
            )
        return requested
    if len(found.ports) == 1:
        return min(found.ports)
    if found.ports:
        report(f"==> Warning: {service.name} has the ports {_listed(found.ports)}: {remedy}")
        return kept
    if found.unread:
        report(
            f"==> Warning: cannot ask {listing(found.unread)} for the port of the name {service.name}."
            f" Run {machine.command(f'services add {service.arguments}')} later, or give -name-port"
        )
        return 0
    return service.port


def _places_of_service(catalogs: _Catalogs, name: str, choice: str) -> Sequence[_Place]:
    """Returns where the name is the same service. A datacenter that joins it adopts the others' port."""
    here = _Place(catalogs.here)
    with suppress(ApiError):
        entry = catalogs.failover(name)
        others = [_Place(datacenter) for datacenter in catalogs.sharing(entry)]
        if catalogs.here in entry.datacenters and choice in ("", SHARED):
            return [here, *others]
        if choice == SHARED:
            return [*others, here]
    return [here]


def _listed(ports: Iterable[int]) -> str:
    return listing([str(port) for port in ports])
