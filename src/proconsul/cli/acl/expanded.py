"""Prints a token with the rules of everything that it is linked to, for `acl token read -expanded`."""

from textwrap import indent

from proconsul.cli.acl.formats import template_name
from proconsul.client.models import (
    ACLPolicy,
    ACLRole,
    ExpandedToken,
)
from proconsul.domain.acl.templates import NODE_TEMPLATE, SERVICE_TEMPLATE, TEMPLATES


def expanded_lines(token: ExpandedToken) -> str:
    """Returns the text for a response with `?expanded`."""
    policies = {row.id: row for row in token.expanded_policies}
    roles = [
        _block(f"Role Name: {role.name}", _about(role), _grants(role, policies))
        for role in token.expanded_roles
    ]
    return (
        f"{_grants(token, policies)}{_block('Roles:', *roles)}"
        f"Resolved By Agent: {token.resolved_by_agent}\n"
        f"Default Policy: {token.agent_acl_default_policy}\nDown Policy: {token.agent_acl_down_policy}\n"
    )


def _grants(owner: ExpandedToken | ACLRole, policies: dict[str, ACLPolicy]) -> str:
    linked = [
        _block(f"Policy Name: {row.name}", _about(row), _rules(row.rules, row.datacenters))
        for link in owner.policies
        if (row := policies.get(link.id))
    ]
    services = [
        _rendered(SERVICE_TEMPLATE, row.service_name, row.datacenters)
        for row in owner.service_identities
    ]
    nodes = [
        _rendered(NODE_TEMPLATE, row.node_name, [row.datacenter]) for row in owner.node_identities
    ]
    templated = [
        _rendered(row.template_name, template_name(row.template_variables), row.datacenters)
        for row in owner.templated_policies
    ]
    return (
        _block("Policies:", *linked)
        + _block("Service Identities:", *services)
        + _block("Node Identities:", *nodes)
        + _block("Templated Policies:", *templated)
    )


def _rendered(template: str, name: str, datacenters: list[str]) -> str:
    rules = TEMPLATES[template].render(name) if template in TEMPLATES else "(unknown template)"
    return _block(f"Name: {name or template}", _rules(rules, datacenters))


def _about(row: ACLPolicy | ACLRole) -> str:
    return f"ID: {row.id}\nDescription: {row.description}\n"


def _rules(rules: str, datacenters: list[str]) -> str:
    return f"Datacenters: {', '.join(datacenters or ['all'])}\n" + _block(
        "Rules:", f"{rules.strip()}\n\n"
    )


def _block(title: str, *parts: str) -> str:
    return f"{title}\n" + indent("".join(parts), "\t") if parts else ""
