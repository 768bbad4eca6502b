"""Finds the lines of docs/divergence.md that a cluster would notice, in its state and one agent's settings.

A test fails if a line of that page has neither a detector here, nor a reason why it needs none.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from operator import attrgetter
from typing import Any, NamedTuple, TypeAlias

from proconsul.acl.auth.validators import build_validator
from proconsul.agent.proxies.patterns import route_problem
from proconsul.cli.migrate.findings import Findings, is_foreign_alias, is_renamed_gateway
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.raw_envoy import raw_settings_of
from proconsul.domain.acl.rules import RulesError, Syntax
from proconsul.domain.catalog import MESH_GATEWAY, HealthCheck, NodeService
from proconsul.domain.filters.cache import compile_filter
from proconsul.domain.filters.filter import FilterError
from proconsul.runtime.scope import TaskScope
from proconsul.server.config_entries.admission import OF_CHAINS, check_chain_sizes
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, INTENTIONS, POLICIES, Table
from proconsul.util.address import is_ip
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion

Detector: TypeAlias = Callable[[Findings], Iterable[str]]
"""Returns the names of the affected objects, without secrets."""


class Difference(NamedTuple):
    title: str
    """The beginning of its line, without markup."""
    detect: Detector
    is_obstacle: bool = False
    """True if the affected objects would certainly stop working."""


def check_differences(findings: Findings) -> None:
    """Call it after the members, the state and the configuration have been read."""
    for title, detect, is_obstacle in DIFFERENCES:
        if affected := sorted(set(detect(findings))):
            findings.differences[title] = affected
            if is_obstacle:
                findings.obstacles += (f"{title}: correct {name}" for name in affected)


def _services(is_affected: Callable[[NodeService], object]) -> Detector:
    return lambda findings: (
        f"service/{service.id} on {node}"
        for node, services in findings.store.tables.services.items()
        for service in filter(is_affected, services.values())
    )


def _checks(is_affected: Callable[[HealthCheck], object]) -> Detector:
    return lambda findings: (
        f"check/{check.check_id} on {node}"
        for node, checks in findings.store.tables.checks.items()
        for check in filter(is_affected, checks.values())
    )


def _entries(kind: str, is_affected: Callable[[Any], object] = bool) -> Detector:
    return lambda findings: (
        "/".join(key)
        for key, entry in findings.store.tables.config_entries.items()
        if key[0] == kind and is_affected(entry)
    )


def _rows(table: Table[Any], is_affected: Callable[[Any], object] = bool) -> Detector:
    return lambda findings: (
        f"{table.noun}/{getattr(row, 'name', '') or key[:8]}"
        for key, row in table.rows(findings.store.tables).items()
        if is_affected(row)
    )


def _setting(name: str, field: str = "", is_affected: Callable[[Any], object] = bool) -> Detector:
    """`field` is its path in `AgentConfig`, if that differs from the name."""
    read = attrgetter(field or name)
    return lambda findings: (
        [f"setting {name}"] if findings.config and is_affected(read(findings.config)) else []
    )


def _either(*detectors: Detector) -> Detector:
    return lambda findings: (name for detect in detectors for name in detect(findings))


def _with_acls(detect: Detector) -> Detector:
    return lambda findings: detect(findings) if findings.has_acls else ()


def _other_datacenters(findings: Findings) -> Iterator[str]:
    return (f"datacenter/{m.datacenter}" for m in findings.members if m.role == "remote server")


def _small_quorum(findings: Findings) -> list[str]:
    servers = [f"server/{member.name}" for member in findings.members if member.role == "server"]
    return servers if len(servers) == 3 else []


def _large_chains(findings: Findings) -> Iterator[str]:
    for key, entry in findings.store.tables.config_entries.items():
        try:
            if key[0] in OF_CHAINS:
                run_to_completion(check_chain_sizes(findings.store, entry))
        except ProconsulError:
            yield "/".join(key)


def _names_in_several_cases(findings: Findings) -> Iterator[str]:
    spellings: dict[str, set[str]] = {}
    for services in findings.store.tables.services.values():
        for service in services.values():
            spellings.setdefault(service.service.lower(), set()).add(f"service/{service.service}")
    return (name for names in spellings.values() if len(names) > 1 for name in names)


def _unusable_selectors(findings: Findings) -> Iterator[str]:
    tables, fields = findings.store.tables, {}
    for method in AUTH_METHODS.rows(tables).values():
        with suppress(ProconsulError):  # the handshakes report it
            fields[method.name] = type(
                build_validator(method, TaskScope("unused").spawn).blank.fields
            )
    for rule in BINDING_RULES.rows(tables).values():
        try:
            if rule.selector and rule.auth_method in fields:
                compile_filter(rule.selector, fields[rule.auth_method])
        except FilterError:
            yield f"the selector of binding rule {rule.id}, which would fail all logins"


def _has_odd_rules(policy: Any) -> bool:
    try:
        rules = parse_rules(policy.rules, Syntax(policy.syntax))
    except RulesError:
        return True
    named = (rule for group in (*rules.exact.values(), *rules.prefix.values()) for rule in group)
    levels = (*rules.levels.values(), *(rule.policy + rule.intentions for rule in named))
    return bool(rules.unknown) or not all(map(str.islower, levels))


def _long_node_names(findings: Findings) -> Iterator[str]:
    return (
        f"node/{name}" for name in findings.store.tables.nodes if re.search(r"[^.]{64}|\.\.", name)
    )


def _has_host_name(service: NodeService) -> bool:
    hosts = (service.address, *(row.address for row in (service.tagged_addresses or {}).values()))
    return not all(map(is_ip, filter(None, hosts)))


def _hosts_of_gateways(findings: Findings) -> Iterable[str]:
    behind = {name for _, name, *_ in findings.store.tables.gateway_services}
    return _services(
        lambda row: (
            (row.kind == MESH_GATEWAY or row.service.lower() in behind) and _has_host_name(row)
        )
    )(findings)


_PROXIES = _services(lambda service: service.kind)
_METRICS_SINKS = _either(
    *(
        _setting(f"telemetry.{name.removesuffix('_s')}", f"telemetry.{name}")
        for name in (
            "prometheus_retention_time_s",
            "statsd_address",
            "statsite_address",
            "dogstatsd_addr",
        )
    )
)

DIFFERENCES = (
    Difference(
        "Values and transactions above 1 MiB need higher limits on the servers, too",
        _setting(
            "limits",
            "",
            lambda limits: max(limits.kv_max_value_size, limits.txn_max_req_len) > 1 << 20,
        ),
    ),
    Difference(
        "A config entry is refused if it makes a discovery chain too large",
        _large_chains,
        is_obstacle=True,
    ),
    Difference(
        "Registering a mesh gateway needs more than service:write",
        _with_acls(_services(is_renamed_gateway)),
    ),
    Difference(
        "Raw Envoy configuration needs mesh:write",
        _with_acls(
            _either(
                _services(lambda row: any(raw_settings_of(row.proxy))),
                _entries("service-defaults", lambda entry: any(entry.raw_envoy_settings())),
            )
        ),
    ),
    Difference(
        "A write needs permission for every row that it changes",
        _with_acls(_names_in_several_cases),
    ),
    Difference(
        "An alias check needs permission to read the service that it follows",
        _with_acls(_checks(is_foreign_alias)),
    ),
    Difference(
        "Levels in capitals count when policies are merged", _rows(POLICIES, _has_odd_rules)
    ),
    Difference("A refused login gets 403 and the reason", _unusable_selectors, is_obstacle=True),
    Difference(
        "JWTSupportedAlgs and BoundIssuer apply to every source of keys",
        _rows(AUTH_METHODS, lambda method: method.type == "jwt"),
    ),
    Difference(
        "matches is false for a claim that a JWT lacks",
        _either(
            _rows(BINDING_RULES, lambda rule: "matches" in rule.selector),
            _setting(
                "auto_config.authorization",
                "auto_config.rules",
                lambda rules: rules and "matches" in str(rules.assertions),
            ),
        ),
    ),
    Difference("Calls to other datacenters have a deadline", _other_datacenters),
    Difference("A session in another datacenter needs a Node", _other_datacenters),
    Difference(
        "Autopilot removes a dead server only if there are at least four voters", _small_quorum
    ),
    Difference(
        "Servers take scheduled snapshots themselves",
        _setting("snapshot_agent", "snapshot_agent.enabled"),
    ),
    Difference(
        "A check that is redirected to another host does not send its headers there",
        _checks(lambda check: check.type == "http"),
    ),
    Difference(
        "Docker checks end after their timeout", _checks(lambda check: check.type == "docker")
    ),
    Difference("A watch runs its handler only if something is new", _setting("watches")),
    Difference("The web interface is our own", _setting("ui_config.enabled", "enable_ui")),
    Difference(
        "Writes from web pages of another origin get 403",
        _setting("ui_config.enabled", "enable_ui"),
    ),
    Difference(
        "The metrics proxy forwards no header of the client",
        _setting("ui_config.metrics_proxy", "ui_metrics.base_url"),
    ),
    Difference(
        "An instance whose node cannot be a DNS name is left out of SRV answers", _long_node_names
    ),
    Difference("Envoy gets its settings by incremental xDS v3", _PROXIES),
    Difference(
        "A revoked intention ends open connections",
        _either(_entries("service-intentions"), _rows(INTENTIONS)),
    ),
    Difference(
        "A denied path is denied in all its spellings",
        _entries(
            "service-intentions", lambda entry: any(row.permissions for row in entry.sources or ())
        ),
    ),
    Difference("Calls fail over as soon as a connection fails", _PROXIES),
    Difference(
        "A gRPC call ends at its own deadline",
        _either(
            _entries("service-defaults", lambda entry: entry.protocol == "grpc"),
            _services(lambda row: (row.proxy.config or {}).get("protocol") == "grpc"),
        ),
    ),
    Difference(
        "Prepared queries as upstreams run every 2 s instead of 30 s",
        _services(
            lambda row: any(
                up.destination_type == "prepared_query" for up in row.proxy.upstreams or ()
            )
        ),
    ),
    Difference("A host name stands for all its addresses", _hosts_of_gateways),
    Difference(
        "Proxies use the protocol of their config entries",
        _setting(
            "enable_central_service_config", "central_service_config", lambda is_on: not is_on
        ),
    ),
    Difference(
        "A route with an invalid regular expression is left out and logged",
        _entries(
            "service-router",
            lambda entry: any(
                route_problem(route, shares_routes=True) for route in entry.routes or ()
            ),
        ),
    ),
    Difference(
        "An exposed check runs directly if its sidecar cannot serve it",
        _services(lambda row: row.proxy.expose.checks),
    ),
    Difference("The audit log has one line per request", _setting("audit", "audit.sinks")),
    Difference("An agent starts without syslog", _setting("enable_syslog", "log.syslog_facility")),
    Difference("Metrics have Consul's names if they measure the same", _METRICS_SINKS),
    Difference("Profiles show Python's tasks in place of goroutines", _setting("enable_debug")),
)
