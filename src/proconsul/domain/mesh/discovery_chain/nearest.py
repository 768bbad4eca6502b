"""Applies `service-failover` entries: to the graph of a discovery chain, and to DNS names."""

from collections.abc import Container, Sequence
from copy import replace

from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.catalog.types import CONSUL_SERVICE
from proconsul.domain.mesh.config_entries.kinds import WILDCARD
from proconsul.domain.mesh.config_entries.service_failover import (
    NEAREST,
    NONE,
    ServiceFailoverConfigEntry,
)
from proconsul.domain.mesh.discovery_chain.graph import COST_MAX, NO_RESOLVER, Graph, Target
from proconsul.domain.mesh.discovery_chain.types import ChainEntries, CompileRequest
from proconsul.domain.mesh.service_options import MANAGED_BY_KEY
from proconsul.util.gocase import go_lower


def fails_over(service: str, entries: ChainEntries) -> bool:
    """Returns True if the service's own entry, or else the default, asks for the nearest datacenter."""
    entry = entries.failover(service) or entries.failover(WILDCARD)
    return entry is not None and entry.mode == NEAREST and go_lower(service) != CONSUL_SERVICE


def without_failover(entries: ChainEntries, services: Container[str]) -> ChainEntries:
    """Returns the entries with the mode `none` for these services, whose names are in lower case."""
    exempt = ServiceFailoverConfigEntry(mode=NONE)
    return replace(
        entries,
        failover=lambda name: exempt if go_lower(name) in services else entries.failover(name),
    )


def _candidates(
    service: str, entries: ChainEntries, ranking: Sequence[Neighbor], here: str
) -> list[Neighbor]:
    """Returns the ranked datacenters in which the name is the same service as for callers `here`."""
    entry = entries.failover(service) or entries.failover(WILDCARD)
    if entry is None or here in (entry.separate or ()) or _is_own_device(service, entries, here):
        return []
    return [
        neighbor
        for neighbor in ranking
        if entry.includes(neighbor.datacenter)
        and entries.roles.may_serve(neighbor.datacenter, service)
        and not _is_own_device(service, entries, neighbor.datacenter)
    ]


def _is_own_device(service: str, entries: ChainEntries, site: str) -> bool:
    """Returns True if a site declares a device of this name, and nobody has chosen to share it.

    Each factory has its own `plc`, so neither the default for `*` nor a namesake's `-shared` includes it.
    An operator's entry for the name does, and so does the grant of the name to a branch.
    """
    if entries.roles.is_branch(site) and entries.roles.may_serve(site, service):
        return False
    own = entries.failover(service)
    is_managed = own is not None and MANAGED_BY_KEY in (own.meta or {})
    if own and (not is_managed or site in (own.datacenters or ())):
        return False
    declared = entries.devices(site)
    return declared is not None and declared.device(go_lower(service)) is not None


def dns_failover(
    service: str, entries: ChainEntries, ranking: Sequence[Neighbor], here: str
) -> list[Neighbor]:
    """Returns the datacenters in which DNS looks for a service without healthy local instances, in order.

    The failover of a resolver replaces the ranking. DNS cannot follow it to another service.
    """
    entry = entries.failover(service) or entries.failover(WILDCARD)
    if not fails_over(service, entries) or (entry and entry.mesh_only):
        return []
    reachable = {neighbor.datacenter: neighbor for neighbor in ranking if neighbor.reachable}
    resolver = entries.resolver(service) or NO_RESOLVER
    failovers = resolver.failover or {}
    listed = failovers.get(resolver.default_subset, failovers.get(WILDCARD))
    if listed is None:
        return _candidates(service, entries, list(reachable.values()), here)
    return [
        reachable.pop(target.datacenter)
        for target in listed.alternatives()
        if target.datacenter in reachable and go_lower(target.service) in ("", go_lower(service))
    ]


def add_nearest(graph: Graph, request: CompileRequest, entries: ChainEntries) -> None:
    """Adds a target for each ranked datacenter to the local resolvers that have no failover of their own."""
    ranking = sorted(request.ranking, key=lambda neighbor: not neighbor.reachable)
    count_max = max(COST_MAX // graph.cost, 1)  # each datacenter may repeat all targets
    for node in graph.nodes.values():
        home = node.target
        if home and home.datacenter == request.use_datacenter and _follows_ranking(home, entries):
            node.nearest = []
            for neighbor in _candidates(home.service, entries, ranking, home.datacenter)[
                :count_max
            ]:
                target = Target(
                    service=home.service,
                    subset=home.subset,
                    namespace=home.namespace,
                    datacenter=neighbor.datacenter,
                    partition=home.partition,
                )
                target.neighbor = neighbor
                graph.targets[target.id] = target
                node.nearest.append((target.id, neighbor))


def _follows_ranking(target: Target, entries: ChainEntries) -> bool:
    if target.peer or not fails_over(target.service, entries):
        return False
    resolver = entries.resolver(target.service) or NO_RESOLVER
    defaults = entries.service(target.service)
    return not (
        (resolver.failover or {}).keys() & {target.subset, WILDCARD}
        or (resolver.redirect and resolver.redirect.datacenter)
        or (defaults and defaults.external_sni)
    )
