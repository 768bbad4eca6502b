"""Finds the port that belongs to the host name of a service, such as `api.mesh.consul:8080`.

Applications have this *name port* in their settings, so it must not change when the service is deployed on
another port. Each instance therefore declares it in the metadata `name-port`, and a new instance inherits it.
`of_instance` chooses what a new instance declares, and `of_upstream` finds the port for a caller.

Both read catalogs one after the other, and stop at the first in which an instance declares a port. The ports
on which instances listen count only if no instance declares one. A port is never picked from several, and the
catalog of a branch other than our own datacenter is never read, because a branch is not trusted.

    the instances that were found                    the ports that count
    one declares 8080, and one listens on 9090       8080
    none declares a port, and all listen on 9090     9090
    one declares 8080, and one declares 8081         8080 and 8081, so the operator has to choose

A config entry would be invisible to peers, and rewound by a restore. Two first instances that are added
concurrently can declare different ports, until the operator gives `-name-port`.

See docs/design/calls.md.
"""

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
    """A catalog in which to look for a service: that of a datacenter, or the imports from a cluster peer."""

    datacenter: str
    peer: str = ""
    is_guess: bool = False
    """True if no failover to this datacenter is configured, so that its service may be an unrelated one.

    `services add` may just have added the service there, and the entry for its failover may still be on its
    way. That command always declares a port, so only the instances that declare one count in such a place.
    """


@dataclass(slots=True)
class _Found:
    """The ports of one service, the branches that were skipped, and the catalogs that could not be read."""

    declared: set[int] = field(default_factory=set)
    listening: set[int] = field(default_factory=set)
    """The ports of the instances themselves, which count only if none declares one."""
    branches: set[str] = field(default_factory=set)
    unread: set[str] = field(default_factory=set)
    may_be_in_branch: bool = False
    """True if a branch was skipped, whether or not calls lead there."""

    @property
    def ports(self) -> set[int]:
        return self.declared or self.listening

    def add(self, declared: int, listening: int) -> None:
        """Adds the ports of one instance. An instance without a port of its own counts for nothing."""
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
            except ApiError, TimeoutError:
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
                found.may_be_in_branch = True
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
        """Returns the other datacenters to which the service may fail over. Raises `ApiError`.

        These are the ones that the entry lists, or else all, without those that it calls separate. There are
        none if the entry has another mode than `nearest`.
        """
        if entry.mode not in ("", NEAREST):
            return []
        names = entry.datacenters or self.client.catalog.datacenters()
        return [name for name in names if name not in (self.here, *entry.separate)]


def of_upstream(machine: Installed, upstream: DeclaredUpstream, *, waits: bool) -> int | Refusal:
    """Returns the port for the upstream's host name, or the reason why the operator has to give it.

    The first matching row decides:

        the lookup has found                       result
        exactly one port                           that port
        several ports                              a refusal that lists them
        no port, but calls lead to a branch        a refusal, since a branch must not choose a port here
        no port, and a catalog cannot be read      a refusal that names the catalog
        no port                                    a refusal, since no instance is registered

    With `waits`, it repeats the lookup for up to `APPEAR_S` while it finds neither a port nor a branch. That
    lets a new registration, intention or peering take effect.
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
    if any(found.may_be_in_branch for found in results):
        return Refusal(
            "no instance with a port is registered outside of branches. If it runs in a branch, give"
            f" -upstream {upstream.name}.BRANCH.mesh.consul:PORT. Otherwise only the port is missing"
        )
    return Refusal("no instance with a port is registered")


def _find_upstream(machine: Installed, upstream: DeclaredUpstream) -> list[_Found]:
    """Looks up the upstream itself. If that has no port, it also looks up the services that get its calls.

    For example, a resolver may redirect `api`, which has no instance, to `api-v2`.
    """
    catalogs = _Catalogs(machine)
    targets = _targets(catalogs, upstream)
    own = catalogs.find(upstream.name, targets.pop(upstream.name))
    return [own] if own.ports else [own, *starmap(catalogs.find, targets.items())]


def _targets(catalogs: _Catalogs, upstream: DeclaredUpstream) -> dict[str, list[_Place]]:
    """Returns the places to search, by service: for the upstream, and for the targets of its calls."""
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
    """Returns the name port that a new or changed instance declares, or 0 for none. Raises `ApiError`.

    `choice` is `SHARED` for the flag `-shared`, `SEPARATE` for `-separate`, or empty. `requested` is the
    value of `-name-port`, or 0. The *kept* port is the one that this instance, or else another instance of
    the service on this machine, has declared before. The first matching row decides:

        situation                                   result
        the instance has no port                    0
        a port is requested                         that port, with a notice if another one is declared
        a port is kept, and there is no `-shared`   the kept port
        the catalogs have exactly one port          that port
        they have several                           the kept port or 0, with a warning
        they have none, and one cannot be read      0, with a warning
        they have none                              the instance's own port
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
    """Returns the datacenters whose instances are the same service as ours, in the order of the search.

    A datacenter that already shares the service prefers its own port. One that begins to share it adopts the
    port of the others. Any other, and one that chooses `-separate`, reads only its own catalog.
    """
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
