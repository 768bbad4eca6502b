"""Finds the objects of a cluster that a deliberate difference affects. `differences` has the table."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Any, NamedTuple

from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import RulesError, Syntax
from proconsul.domain.catalog.types import MESH_GATEWAY, EnvoyExtension, HealthCheck, NodeService
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.filters.filter import FilterError
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.kinds import CHAIN_KINDS, ServiceResolverConfigEntry
from proconsul.domain.mesh.intentions.types import folded
from proconsul.mesh.config_entries.admission import check_chain_sizes
from proconsul.migration.access import blank_identities
from proconsul.migration.findings import Findings
from proconsul.net.local_addresses import is_routable
from proconsul.state.table import BINDING_RULES, Table
from proconsul.util.address import is_ip
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
lazy from proconsul.domain.mesh.config_entries.extensions.kinds import parse_arguments
lazy from proconsul.mesh.envoy.extensions.apply import check_arguments

type Detector = Callable[[Findings], Iterable[str]]
"""Returns the names of the affected objects, without secrets."""


class Difference(NamedTuple):
    """A line of docs/reference/divergence.md."""

    title: str
    """The beginning of its line, without markup."""
    detect: Detector
    is_obstacle: bool = False
    """True if the affected objects would certainly stop working."""


def services_where(is_affected: Callable[[NodeService], object]) -> Detector:
    return lambda findings: (
        f"service/{service.id} on {node}"
        for node, services in findings.store.tables.services.items()
        for service in filter(is_affected, services.values())
    )


def unrouted_services(findings: Findings) -> Iterator[str]:
    """Yields the instances with a loopback or link-local address, if another node has a gateway."""
    by_node = findings.store.tables.services
    gateways = {node for node, rows in by_node.items() for row in rows.values() if row.is_gateway}
    for node in by_node.keys() - gateways if gateways else ():
        for row in by_node[node].values():
            if row.address == "localhost" or (is_ip(row.address) and not is_routable(row.address)):
                yield f"service/{row.id} on {node}"


def checks_where(is_affected: Callable[[HealthCheck], object]) -> Detector:
    return lambda findings: (
        f"check/{check.check_id} on {node}"
        for node, checks in findings.store.tables.checks.items()
        for check in filter(is_affected, checks.values())
    )


def entries_where(kind: str, is_affected: Callable[[Any], object] = bool) -> Detector:
    return lambda findings: (
        "/".join(key)
        for key, entry in findings.store.tables.config_entries.items()
        if key[0] == kind and is_affected(entry)
    )


def extensions_where(is_affected: Callable[[EnvoyExtension], object]) -> Detector:
    def has_one(entry: Any) -> bool:
        return any(map(is_affected, entry.envoy_extensions or ()))

    return either(
        entries_where("proxy-defaults", has_one), entries_where("service-defaults", has_one)
    )


def unusable_extensions(findings: Findings) -> Iterable[str]:
    """Returns the entries with an extension that a proxy would leave out."""

    def is_unusable(extension: EnvoyExtension) -> bool:
        try:
            check_arguments(parse_arguments(extension))
        except ValueError:
            return True
        return False

    return extensions_where(is_unusable)(findings)


def peerings(findings: Findings) -> Iterator[str]:
    return (f"peering/{name}" for name in findings.store.tables.peerings)


def resolved_peer_targets(findings: Findings) -> Iterator[str]:
    """Yields the resolvers with a target in a peer to which Consul applies a local resolver, too."""
    entries = findings.store.tables.config_entries

    def is_affected(entry: Any) -> bool:
        failovers = (to for rule in (entry.failover or {}).values() for to in rule.targets or ())
        local = (
            (entries.get(entry_key(entry.kind, to.service or entry.name)), to is entry.redirect)
            for to in (entry.redirect, *failovers)
            if to and to.peer
        )
        return any(
            row.default_subset
            or (row is not entry and (row.redirect or (is_redirect and row.failover)))
            for row, is_redirect in local
            if isinstance(row, ServiceResolverConfigEntry)
        )

    return iter(entries_where("service-resolver", is_affected)(findings))


def tagged_imports(findings: Findings) -> Iterator[str]:
    return (
        f"service/{service.service} of the peer {peer}"
        for peer, catalog in findings.store.tables.imported.items()
        for services in catalog.services.values()
        for service in services.values()
        if "virtual" in (service.tagged_addresses or ())
    )


def rows_where(table: Table[Any], is_affected: Callable[[Any], object] = bool) -> Detector:
    return lambda findings: (
        f"{table.noun}/{getattr(row, 'name', '') or key[:8]}"
        for key, row in table.rows(findings.store.tables).items()
        if is_affected(row)
    )


def setting(name: str, field: str = "", is_affected: Callable[[Any], object] = bool) -> Detector:
    """`field` is its path in `AgentConfig`, if that differs from the name."""
    read = attrgetter(field or name)
    return lambda findings: (
        [f"setting {name}"] if findings.config and is_affected(read(findings.config)) else []
    )


def either(*detectors: Detector) -> Detector:
    return lambda findings: (name for detect in detectors for name in detect(findings))


def with_acls(detect: Detector) -> Detector:
    return lambda findings: detect(findings) if findings.has_acls else ()


def with_peerings(detect: Detector) -> Detector:
    return lambda findings: detect(findings) if findings.store.tables.peerings else ()


def has_public_listener(proxy: Any) -> bool:
    return "envoy_public_listener_json" in map(str.lower, proxy.config or ())


def names_client_cert(entry: Any) -> bool:
    """Also returns True for a route that only matches the header."""
    return "x-forwarded-client-cert" in repr(entry).lower()


def other_datacenters(findings: Findings) -> Iterator[str]:
    return (f"datacenter/{m.datacenter}" for m in findings.members if m.role == "remote server")


def federated_gateways(findings: Findings) -> Iterable[str]:
    gateways = services_where(lambda service: service.kind == MESH_GATEWAY)
    return gateways(findings) if any(other_datacenters(findings)) else ()


def small_quorum(findings: Findings) -> list[str]:
    servers = [f"server/{member.name}" for member in findings.voters]
    return servers if len(servers) == 3 else []


def large_chains(findings: Findings) -> Iterator[str]:
    for key, entry in findings.store.tables.config_entries.items():
        try:
            if key[0] in CHAIN_KINDS:
                run_to_completion(check_chain_sizes(findings.store, entry))
        except ProconsulError:
            yield "/".join(key)


def names_in_several_cases(findings: Findings) -> Iterator[str]:
    spellings: dict[str, set[str]] = {}
    for services in findings.store.tables.services.values():
        for service in services.values():
            spellings.setdefault(service.service.lower(), set()).add(f"service/{service.service}")
    return (name for names in spellings.values() if len(names) > 1 for name in names)


def sources_in_another_case(findings: Findings) -> Iterator[str]:
    """Yields the restricting intentions whose source a service or another intention spells differently."""
    intentions = run_to_completion(findings.store.intentions.all()).value.all
    names = {row.source_name for row in intentions}
    for services in findings.store.tables.services.values():
        names.update(row.proxy.destination_service_name or row.service for row in services.values())
    spellings = Counter(map(folded, names))
    for row in intentions:
        if spellings[folded(row.source_name)] > 1 and not row.allows_everything:
            yield f"intention/{row.source_name} => {row.destination_name}"


def unusable_selectors(findings: Findings) -> Iterator[str]:
    tables = findings.store.tables
    identities = blank_identities(tables)
    for rule in BINDING_RULES.rows(tables).values():
        try:
            if rule.selector and (blank := identities.get(rule.auth_method.lower())):
                compile_filter(rule.selector, type(blank.fields))
        except FilterError:
            yield f"the selector of binding rule {rule.id}, which would fail all logins"


def has_unknown_keys_or_capitals(policy: Any) -> bool:
    try:
        rules = parse_rules(policy.rules, Syntax(policy.syntax))
    except RulesError:
        return True
    named = (rule for group in (*rules.exact.values(), *rules.prefix.values()) for rule in group)
    levels = (*rules.levels.values(), *(rule.policy + rule.intentions for rule in named))
    return bool(rules.unknown) or not all(map(str.islower, levels))


def long_node_names(findings: Findings) -> Iterator[str]:
    return (
        f"node/{name}" for name in findings.store.tables.nodes if re.search(r"[^.]{64}|\.\.", name)
    )


def _has_host_name(service: NodeService) -> bool:
    hosts = (service.address, *(row.address for row in (service.tagged_addresses or {}).values()))
    return not all(map(is_ip, filter(None, hosts)))


def hosts_of_gateways(findings: Findings) -> Iterable[str]:
    behind = {name for _, name, *_ in findings.store.tables.gateway_services}
    return services_where(
        lambda row: (
            (row.kind == MESH_GATEWAY or row.service.lower() in behind) and _has_host_name(row)
        )
    )(findings)


def with_protocol(*protocols: str) -> Detector:
    return either(
        entries_where("service-defaults", lambda entry: entry.protocol in protocols),
        entries_where(
            "proxy-defaults", lambda row: (row.config or {}).get("protocol") in protocols
        ),
        services_where(lambda row: (row.proxy.config or {}).get("protocol") in protocols),
    )


def large_nodes(findings: Findings) -> Iterator[str]:
    tables = findings.store.tables
    for node, services in tables.services.items():
        if len(services) + len(tables.checks.get(node, ())) > 10_000:  # the limit depends on size
            yield f"node/{node}"


def own_root(findings: Findings) -> Iterator[str]:
    configs = (ca.config or {} for ca in findings.store.tables.ca_config.values())
    return ("RootCert of the mesh's CA" for config in configs if config.get("RootCert"))


def wildcard_gateways(findings: Findings) -> Iterator[str]:
    tables = findings.store.tables
    rows = () if tables.rules.links_gateways_by_kind else tables.gateway_services
    return (f"gateway/{gateway}" for gateway, service, _ in rows if service == "*")


def closed_grpc_port(findings: Findings) -> Iterator[str]:
    if (config := findings.config) and config.server and not config.addresses.grpc_tls:
        yield "setting ports.grpc_tls"
