"""Finds the agents that the catalog alone cannot show to be safe, so that they need their own check."""

from proconsul.domain.acl.raw_envoy import raw_settings_of
from proconsul.domain.catalog.types import MESH_GATEWAY, HealthCheck, NodeService
from proconsul.migration.findings import PROCONSUL, Findings

_RISKY_CHECKS = ("http", "grpc", "h2ping", "script", "docker")
"""Their result here depends on certificates, headers or settings that the catalog does not show."""


def check_other_agents(findings: Findings) -> None:
    """Lists the agents that must be checked on their own machines."""
    tables = findings.store.tables
    done = {findings.rehearsed, *(m.name for m in findings.members if m.version == PROCONSUL)}
    for key, node in sorted(tables.nodes.items()):
        checks = tables.checks.get(key, {}).values()
        services = tables.services.get(key, {})
        if node.node in done or all(check.check_id != "serfHealth" for check in checks):
            continue
        findings.other_agents.append(node.node)
        risks = {f"{check.type} checks" for check in checks if check.type in _RISKY_CHECKS}
        if findings.has_acls and any(map(is_foreign_alias, checks)):
            risks.add("alias checks")
        if findings.has_acls and any(any(raw_settings_of(row.proxy)) for row in services.values()):
            risks.add("raw Envoy configuration")
        if findings.has_acls and any(map(is_renamed_gateway, services.values())):
            risks.add("a mesh gateway with a name of its own")
        if risks and not findings.are_agents_checked:
            findings.unchecked.append(
                f"{node.node} has {' and '.join(sorted(risks))}: run this there with -agent-only, and"
                " then here with -agents-checked"
            )


def is_foreign_alias(check: HealthCheck) -> bool:
    """Returns True for an alias check, unless it is that of a sidecar, which follows its own service."""
    return check.type == "alias" and not check.service_id.endswith("-sidecar-proxy")


def is_renamed_gateway(service: NodeService) -> bool:
    """Returns True for a mesh gateway whose token needs more than `service:write`."""
    return service.kind == MESH_GATEWAY and not service.service.startswith(MESH_GATEWAY)
