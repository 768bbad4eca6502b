"""Finds the edges, and the datacenters of a service. A branch's catalog is only a claim.

See docs/design/branches.md.
"""

from collections.abc import Callable, Collection, Sequence, Set
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from proconsul.client import ApiError, Client
from proconsul.client.models import MachineList, ServiceEntry
from proconsul.domain.catalog.types import API_GATEWAY, CRITICAL
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.enrolment.namesakes import listing
from proconsul.domain.federation.machines import ACTIVE
from proconsul.domain.mesh.config_entries.kinds import SERVICE_DEFAULTS
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.local_listeners import is_outbound_only
from proconsul.util.command_errors import CommandError

LOOKUP_S = 10.0
LOOKUPS_MAX = 16
"""How many datacenters are asked concurrently."""


class EdgeInstance(NamedTuple):
    datacenter: str
    node: str
    address: str
    is_reachable: bool
    """True if it is healthy and in the command's own datacenter, where its private address is valid."""


@dataclass(frozen=True, slots=True)
class Placement:
    edges: Sequence[EdgeInstance]
    homes: Set[str]
    """The datacenters with instances of the service that are trusted to serve it."""
    claimants: Set[str] = frozenset()
    """The other branches that list it. They are asked only if there are no `homes`, for a message."""
    silent: Set[str] = frozenset()
    protocol: str = "http"
    """The protocol to assume for a `tcp` service. A branch keeps that of `services add` to itself."""
    has_native_instances: bool = False


def locate(client: Client, primary: Client, service: str, datacenter: str) -> Placement:
    """Reads the catalogs. `datacenter` is the operator's choice, or "". Raises `CommandError`."""
    known = set(primary.catalog.datacenters())
    machines = primary.machine.list()  # It is read second, so it marks each known branch.
    _check_name_of_edge(machines)
    members = known.difference(machines.branches)
    if datacenter and datacenter not in {*known, *machines.branches}:
        raise CommandError(
            f"There is no datacenter {datacenter}: see `proconsul federation status`"
        )
    reader = client.using(stale=True, timeout_s=LOOKUP_S)
    edges = _find_edges(reader, members)

    def instances(name: str) -> list[ServiceEntry]:
        rows = reader.health.connect(service, dc=name)
        return [row for row in rows if not is_outbound_only(row.service.meta)]

    granted = {name for name, services in machines.branch_services.items() if service in services}
    trusted = {datacenter} if datacenter else members | granted
    found = _ask_each(trusted, instances)
    homes = {name for name, rows in found.items() if rows}
    claims = {} if homes or datacenter else _ask_each(known - trusted, instances)
    return Placement(
        edges=edges,
        homes=homes,
        claimants={name for name, rows in claims.items() if rows},
        silent=(known | trusted) - found.keys() - claims.keys() if not homes else set(),
        protocol=_own_protocol(reader, service, homes - members),
        has_native_instances=any(not row.service.kind for rows in found.values() for row in rows),
    )


def _check_name_of_edge(machines: MachineList) -> None:
    for row in machines.machines:
        is_member = row.state == ACTIVE and row.datacenter not in machines.branches
        if is_member and EDGE_SERVICE in row.services:
            name = f"{row.datacenter}/{row.node}"
            raise CommandError(
                f"{name} may run a service named {EDGE_SERVICE}, which could pose as the edge: rename"
                f" that service, and run `proconsul machines withdraw {name} {EDGE_SERVICE}`"
            )


def _find_edges(reader: Client, members: Set[str]) -> list[EdgeInstance]:
    here = {row.node.datacenter for row in reader.health.service(EDGE_SERVICE)}
    found = _ask_each(members, lambda name: reader.health.service(EDGE_SERVICE, dc=name))
    edges = []
    for datacenter, rows in found.items():
        for row in rows:
            if row.service.kind != API_GATEWAY:
                raise CommandError(
                    f"The service {EDGE_SERVICE} on {datacenter}/{row.node.node} is not an API gateway,"
                    " and its token could pose as the edge: rename it, and delete that token"
                )
            is_healthy = all(check.status != CRITICAL for check in row.checks)
            edges.append(
                EdgeInstance(
                    datacenter=datacenter,
                    node=row.node.node,
                    address=row.service.address or row.node.address,
                    is_reachable=is_healthy and datacenter in here,
                )
            )
    if not edges:
        silent = members - found.keys()
        unless = f", unless it is in the unreachable {listing(silent)}" if silent else ""
        raise CommandError(
            f"There is no edge{unless}: run `proconsul setup -role edge` on a machine that the internet"
            " can reach"
        )
    return edges


def _ask_each(
    datacenters: Collection[str], read: Callable[[str], list[ServiceEntry]]
) -> dict[str, list[ServiceEntry]]:
    """Returns the results of the datacenters that respond."""
    found = {}
    with ThreadPoolExecutor(LOOKUPS_MAX) as pool:
        results = {name: pool.submit(read, name) for name in sorted(datacenters)}
        for name, result in results.items():
            with suppress(ApiError):
                found[name] = result.result()
    return found


def _own_protocol(reader: Client, service: str, branches: Collection[str]) -> str:
    for branch in sorted(branches):
        with suppress(ApiError):
            entry = reader.config.get(SERVICE_DEFAULTS, service, dc=branch) or {}
            if entry.get("Protocol") in HTTP_PROTOCOLS:
                return str(entry["Protocol"])
    return "http"
