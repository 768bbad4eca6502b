"""Whether a change of a config entry fits to the others: what Consul's state refuses, ours must refuse too.

The router, splitter and resolver of a service form a graph, its discovery chain. A change is refused if a
chain that it concerns could not be compiled any more, or if an ingress gateway would get services of another
protocol than its listener's (`validateProposedConfigEntryInGraph` in `agent/consul/state/config_entry.go`).
"""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from proconsul.domain.catalog.types import PERMISSIVE
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import EntryKey, entry_key
from proconsul.domain.mesh.discovery_chain.graph import ChainError, Graph
from proconsul.domain.mesh.discovery_chain.types import RESOLVER, ChainEntries
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

_OF_CHAINS = (
    c.ServiceRouterConfigEntry,
    c.ServiceSplitterConfigEntry,
    c.ServiceResolverConfigEntry,
)
_UNRELATED = (c.SERVICE_INTENTIONS, c.SERVICE_FAILOVER, c.JWT_PROVIDER, c.EXPORTED_SERVICES)
_DATACENTER = "dc1"
"""Consul compiles the chains for this name, whatever the datacenter is called."""


def check(tables: Tables, kind: str, name: str, proposed: c.ConfigEntry | None) -> None:
    """Raises `StateError` with Consul's message if the entry (None: its deletion) must be refused."""
    if kind in _UNRELATED or (kind == c.PROXY_DEFAULTS and name != c.PROXY_CONFIG_GLOBAL):
        return
    stored = tables.config_entries.get(entry_key(kind, name))
    if (
        tables.rules.validates_mesh_settings
        and proposed
        and (problem := permissive_problem(tables, proposed, stored))
    ):
        raise StateError(problem.reason)
    if problem := other_gateway_problem(tables, kind, name):
        raise StateError(problem.reason)
    if kind == c.INGRESS_GATEWAY and proposed is None:
        return

    def lookup(wanted: str, of: str) -> c.ConfigEntry | None:
        if wanted == kind and of == name:
            return proposed
        return tables.config_entries.get(entry_key(wanted, of))

    entries = ChainEntries.of(lookup)
    services, gateways = affected_chains(tables, kind, name, proposed)
    chains = {}
    for service in sorted(services, key=lambda other: (other != name, other)):
        try:
            chains[service] = compiled(service, as_consul_loads(service, entries))
        except ChainError as error:
            raise StateError(str(error)) from error
    for gateway in gateways:
        check_listeners(gateway, chains, is_proposed=kind == c.INGRESS_GATEWAY)


def as_consul_loads(service: str, entries: ChainEntries) -> ChainEntries:
    """Hides a service's splitter and resolver if its router spells the name differently, as Consul does."""
    router = entries.router(service)
    if router is None or router.name == service or service in router.related_services():
        return entries
    return replace(
        entries,
        splitter=lambda name: None if name == service else entries.splitter(name),
        resolver=lambda name: None if name == service else entries.resolver(name),
    )


def permissive_problem(
    tables: Tables, entry: c.ConfigEntry, replaced: c.ConfigEntry | None
) -> Refusal | None:
    """Returns an error if the entry turns permissive mode on, and the entry `mesh` does not allow that."""
    old, new = (getattr(version, "mutual_tls_mode", "") for version in (replaced, entry))
    mesh = tables.config_entries.get(entry_key(c.MESH, c.MESH))
    is_allowed = isinstance(mesh, c.MeshConfigEntry) and mesh.allow_enabling_permissive_mutual_tls
    if new != PERMISSIVE or old == PERMISSIVE or is_allowed:
        return None
    return Refusal(
        "cannot set MutualTLSMode=permissive because AllowEnablingPermissiveMutualTLS=false "
        "in the mesh config entry"
    )


def other_gateway_problem(tables: Tables, kind: str, name: str) -> Refusal | None:
    """Returns an error if an ingress and a terminating gateway would have the same name."""
    others = {
        c.INGRESS_GATEWAY: c.TERMINATING_GATEWAY,
        c.TERMINATING_GATEWAY: c.INGRESS_GATEWAY,
    }
    other = others.get(kind, "")
    if entry_key(other, name) not in tables.config_entries:
        return None
    return Refusal(
        f"cannot create a {go_quote(kind)} config entry with name {go_quote(name)}, "
        f"a {go_quote(other)} config entry with that name already exists"
    )


def affected_chains(
    tables: Tables, kind: str, name: str, proposed: c.ConfigEntry | None
) -> tuple[set[str], list[c.IngressGatewayConfigEntry]]:
    """The services whose chains, and the ingress gateways whose listeners, a change may break."""
    if isinstance(proposed, c.IngressGatewayConfigEntry):
        return proposed.related_services(), [proposed]
    entries = tables.config_entries
    services: set[str] = set()
    if kind == c.PROXY_DEFAULTS:
        others = list(entries.values())
    else:
        others = [entries[key] for key in tables.referring_to(name)]
        services.add(name)
    services.update(entry.name for entry in others if isinstance(entry, _OF_CHAINS))
    gateways = [entry for entry in others if isinstance(entry, c.IngressGatewayConfigEntry)]
    for gateway in gateways:
        services |= gateway.related_services()
    return services, gateways


def compiled(service: str, entries: ChainEntries) -> tuple[str, str]:
    """The protocol of a service's chain, and the type of its first node. Raises `ChainError`."""
    if not service:
        raise StateError("serviceName is required")
    graph = checked_graph(service, entries)
    start = graph.assemble()
    return graph.protocol, start.type


def checked_graph(service: str, entries: ChainEntries, partition: str = "") -> Graph:
    """Returns a service's graph, not yet assembled, as Consul's state machine sees it."""
    loaded = partial(loaded_resolvers, service, entries)
    return Graph(service, _DATACENTER, entries, partition=partition, loaded=loaded)


def loaded_resolvers(service: str, entries: ChainEntries) -> set[str]:
    """Returns the names whose resolvers Consul loads for a chain. No request reaches some of them."""
    router = entries.router(service)
    split = _reachable(router.related_services() if router else {service}, entries.splitter)
    return _reachable(split, entries.resolver)


def _reachable(names: set[str], find: Callable[[str], c.ConfigEntry | None]) -> set[str]:
    found = set(names)
    pending = list(names)
    while pending:
        if entry := find(pending.pop()):
            pending += (new := entry.related_services() - found)
            found |= new
    return found


def check_listeners(
    gateway: c.IngressGatewayConfigEntry, chains: dict[str, tuple[str, str]], *, is_proposed: bool
) -> None:
    """Raises `StateError` unless each listener has the protocol of its services, as `compiled` returns it.

    When a service is changed, a TCP listener may keep it if its chain is no more than a resolver.
    """
    for listener in gateway.listeners or ():
        for service in listener.services or ():
            if service.name == c.WILDCARD:
                continue
            protocol, start_type = chains[service.name]
            may_differ = not is_proposed and listener.protocol == "tcp" and start_type == RESOLVER
            if protocol != listener.protocol and not may_differ:
                raise StateError(
                    f"service {go_quote(service.name)} has protocol {go_quote(protocol)}, which "
                    f"does not match defined listener protocol {go_quote(listener.protocol)}"
                )


def place_entry(tables: Tables, key: EntryKey, entry: c.ConfigEntry | None) -> None:
    """Stores or removes an entry in tables that serve only for a simulation. It checks nothing."""
    references = tables.config_references
    if old := tables.config_entries.pop(key, None):
        for service in old.related_services():
            del references[go_lower(service)][key, service]
        tables.config_kinds.get(old.KIND, {}).pop(key, None)
    if entry:
        tables.config_entries[key] = entry
        if entry.KIND != c.SERVICE_INTENTIONS:
            tables.config_kinds.setdefault(entry.KIND, {})[key] = None
        for service in entry.related_services():
            references.setdefault(go_lower(service), {})[key, service] = None
