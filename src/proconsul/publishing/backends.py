"""Decides which instances get a site's requests, and plans their protocol.

A route names the service itself if the edge's calls reach it anyway. Otherwise it names an alias, whose
resolver redirects to one datacenter. The service's own routing is never changed.

A redirect of the service itself would move the calls of all callers. A route without an alias follows a
namesake that is later added in the edge's own datacenter. A new protocol needs consent if the service has
other callers.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.enrolment.namesakes import listing
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.config_entries.service_failover import NEAREST
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS, Graph, Target
from proconsul.domain.mesh.edge.published import ALIAS_PREFIX, MARK, name_of
from proconsul.publishing.changes import (
    EntryChange,
    PlannedWrite,
    StoredEntries,
    delete,
    foreign_entry,
    is_same,
    put,
)
from proconsul.publishing.placement import Placement
from proconsul.publishing.routes import SiteRoute
from proconsul.util.command_errors import CommandError


class SiteBackend(NamedTuple):
    service: str
    datacenter: str = ""
    """Without one, requests go where any call from the edge's datacenter would."""

    @classmethod
    def named(cls, name: str, stored: StoredEntries) -> SiteBackend:
        """Returns the backend for a name in a route."""
        resolver = stored.chain.resolver(name)
        if resolver and (to := resolver.redirect) and cls(to.service, to.datacenter).name == name:
            return cls(to.service, to.datacenter)
        return cls(name)

    @property
    def name(self) -> str:
        """The name in the route. No machine can be granted that of an alias, which has underscores."""
        return (
            f"{ALIAS_PREFIX}{self.datacenter}_{self.service}" if self.datacenter else self.service
        )

    def alias_entries(self, protocol: str) -> list[kinds.ConfigEntry]:
        """Returns the entries that define the alias, in the order in which they can be written."""
        redirect = kinds.ServiceResolverRedirect(self.service, datacenter=self.datacenter)
        entries: list[kinds.ConfigEntry] = [
            kinds.ServiceConfigEntry(name=self.name, protocol=protocol, meta=MARK),
            kinds.ServiceResolverConfigEntry(name=self.name, redirect=redirect, meta=MARK),
        ]
        return entries if self.datacenter else []


def choose_backend(service: str, placement: Placement, stored: StoredEntries) -> SiteBackend:
    """Returns the backend of a new route without `-datacenter`. Raises `CommandError` if that is a guess."""
    homes = placement.homes
    resolver = stored.chain.resolver(service)
    if _splits_requests(service, stored) or (resolver and (resolver.redirect or resolver.failover)):
        return SiteBackend(service)  # An operator has decided where its calls go.
    if not homes:
        raise CommandError(_describe_absence(service, placement))
    if all(_reaches(edge.datacenter, homes, service, stored) for edge in placement.edges):
        return SiteBackend(service)
    if len(homes) > 1:
        raise CommandError(
            f"{listing(homes)} have separate services named {service}: choose one with -datacenter"
        )
    return SiteBackend(service, min(homes))


def _splits_requests(service: str, stored: StoredEntries) -> bool:
    return bool(stored.chain.router(service) or stored.chain.splitter(service))


def _reaches(caller: str, homes: Collection[str], service: str, stored: StoredEntries) -> bool:
    """Returns True if the instances in all `homes` are one service for the datacenter `caller`."""
    entry = stored.chain.failover(service) or stored.chain.failover(kinds.WILDCARD)
    if entry is None:
        return set(homes) == {caller}
    fails_over = entry.mode == NEAREST and caller not in (entry.separate or ())
    return set(homes) == {caller} or (fails_over and all(map(entry.includes, homes)))


def _describe_absence(service: str, placement: Placement) -> str:
    if placement.claimants:
        return (
            f"Only branches list a service {service}: {listing(placement.claimants)}. A branch can list any"
            " name, so confirm the right one with -datacenter"
        )
    if placement.silent:
        return (
            f"No datacenter has {service} in the mesh, but {listing(placement.silent)} did not respond:"
            f" name its datacenter with -datacenter, {advise_absent(service)}"
        )
    return f"No datacenter has {service} in the mesh: {advise_absent(service)}"


def advise_absent(service: str) -> str:
    """Returns the remedy for a service that has no instance in the mesh."""
    return f"correct the name, or give it a sidecar with `proconsul services add {service}` on its machine"


def plan_backends(
    backends: Collection[SiteBackend],
    given_protocol: str,
    usual_protocol: str,
    stored: StoredEntries,
) -> Iterator[PlannedWrite]:
    """Plans the protocol and the aliases of these backends of one service. Raises `CommandError`.

    A `tcp` service without other callers gets `usual_protocol`, unless the operator has given one.
    """
    service = min(backends).service
    present = _protocol(service, stored)
    protocol = given_protocol or (present if present in HTTP_PROTOCOLS else usual_protocol)
    if protocol != present:
        yield from _plan_protocol(service, protocol, stored, is_confirmed=bool(given_protocol))
    for backend in sorted(backends):
        for entry in backend.alias_entries(protocol):
            if stored.find(entry.KIND, entry.name) is None:
                yield from put(stored, entry)
        _check_alias(backend, stored)


def _check_alias(backend: SiteBackend, stored: StoredEntries) -> None:
    if resolver := stored.chain.resolver(backend.name):
        if SiteBackend.named(backend.name, stored) != backend:
            raise foreign_entry(resolver, "delete it, or write the route yourself")
    elif backend.datacenter and _splits_requests(backend.service, stored):
        raise CommandError(
            f"-datacenter would bypass the router or splitter of {backend.service}: leave it out. For a"
            f" branch, first run `proconsul machines grant -branch {backend.datacenter} {backend.service}`"
        )


def _protocol(service: str, stored: StoredEntries) -> str:
    return protocol_of(stored.chain.service(service), stored.chain.proxy)


def _plan_protocol(
    service: str, protocol: str, stored: StoredEntries, *, is_confirmed: bool
) -> Iterator[EntryChange]:
    """Plans the entry that `services add -protocol` writes, so that it ends with the service."""

    def defaults(value: str) -> kinds.ServiceConfigEntry:
        return kinds.ServiceConfigEntry(name=service, protocol=value, meta=MANAGED_BY)

    present = stored.chain.service(service)
    if present and not is_same(present, defaults(present.protocol)):
        raise foreign_entry(present, f'set Protocol = "{protocol}" in it, and repeat the command')
    if _aliases(service, stored):
        raise CommandError(
            f"{service} is published from one datacenter, which fixes its protocol: leave -protocol out,"
            f" or first run `proconsul services unpublish {service}`"
        )
    if not is_confirmed and (callers := _other_callers(service, stored)):
        raise CommandError(
            f"The protocol of {service} is tcp, and a web site needs HTTP. The change also applies to the"
            f" calls of {callers}, in all datacenters. They keep their open connections, but anything"
            " other than plain HTTP will fail. To confirm it, add -protocol http, http2 or grpc"
        )
    yield from put(stored, defaults(protocol))


def _other_callers(service: str, stored: StoredEntries) -> str:
    names = {
        row.source_name
        for row in stored.intentions
        if row.destination_name in (service, kinds.WILDCARD)
        and row.action != "deny"
        and (row.source_name != EDGE_SERVICE or row.source_peer)
    }
    return "all services" if stored.allows_strangers(service) else listing(names)


def targets_of(name: str, stored: StoredEntries) -> set[str]:
    """Returns the services of this mesh whose sidecars may get the calls for a name."""
    return {target.service for target in _targets(name, stored) if not target.peer}


def with_services_behind(route: SiteRoute, stored: StoredEntries, service: str) -> SiteRoute:
    """Returns the route with all that the chain of its service leads to at present."""
    return route._replace(
        behind=sorted({service, *targets_of(service, stored)} - {route.backend}),
        of_peers=sorted(
            {name_of(row.service, row.peer) for row in _targets(service, stored) if row.peer}
        ),
    )


def _targets(name: str, stored: StoredEntries) -> Collection[Target]:
    graph = Graph(name, "", stored.chain)
    graph.assemble()
    return graph.targets.values()


def _aliases(service: str, stored: StoredEntries) -> list[SiteBackend]:
    resolvers = stored.all(kinds.ServiceResolverConfigEntry)
    backends = (SiteBackend.named(resolver.name, stored) for resolver in resolvers)
    return [backend for backend in backends if backend.datacenter and backend.service == service]


def plan_alias_removal(
    service: str, stored: StoredEntries, *, in_routes: Collection[str]
) -> Iterator[PlannedWrite]:
    """Plans to delete a service's aliases, unless they are edited, in a chain, or among `in_routes`."""
    for backend in _aliases(service, stored):
        generated = backend.alias_entries(_protocol(service, stored))
        unedited = [
            present
            for entry in reversed(generated)
            if (present := stored.find(entry.KIND, entry.name)) and is_same(present, entry)
        ]
        is_used = backend.name in in_routes or _is_in_a_chain(backend.name, stored)
        if not is_used and len(unedited) == len(generated):
            yield from map(delete, unedited)


def _is_in_a_chain(alias: str, stored: StoredEntries) -> bool:
    entries = (
        *stored.all(kinds.ServiceRouterConfigEntry),
        *stored.all(kinds.ServiceSplitterConfigEntry),
        *stored.all(kinds.ServiceResolverConfigEntry),
    )
    return any(entry.name != alias and alias in entry.related_services() for entry in entries)
