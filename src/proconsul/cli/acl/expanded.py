"""Prints a token with the rules of everything that it is linked to, for `acl token read -expanded`."""

from __future__ import annotations

from textwrap import indent

from proconsul.cli.acl.support import AclRow, template_name
from proconsul.domain.acl.templates import NODE_TEMPLATE, SERVICE_TEMPLATE, TEMPLATES


def expanded_lines(token: AclRow) -> str:
    """Returns the text for a response with `?expanded`."""
    policies = {row["ID"]: row for row in token["ExpandedPolicies"] or ()}
    roles = [
        _block(f"Role Name: {role['Name']}", _about(role), _grants(role, policies))
        for role in token["ExpandedRoles"] or ()
    ]
    return (
        f"{_grants(token, policies)}{_block('Roles:', *roles)}"
        f"Resolved By Agent: {token['ResolvedByAgent']}\n"
        f"Default Policy: {token['AgentACLDefaultPolicy']}\nDown Policy: {token['AgentACLDownPolicy']}\n"
    )


def _grants(owner: AclRow, policies: dict[str, AclRow]) -> str:
    linked = [
        _block(
            f"Policy Name: {row['Name']}", _about(row), _rules(row["Rules"], row.get("Datacenters"))
        )
        for link in owner.get("Policies", ())
        if (row := policies.get(link["ID"]))
    ]
    services = [
        _rendered(SERVICE_TEMPLATE, row["ServiceName"], row.get("Datacenters"))
        for row in owner.get("ServiceIdentities", ())
    ]
    nodes = [
        _rendered(NODE_TEMPLATE, row["NodeName"], [row["Datacenter"]])
        for row in owner.get("NodeIdentities", ())
    ]
    templated = [
        _rendered(
            row["TemplateName"], template_name(row.get("TemplateVariables")), row.get("Datacenters")
        )
        for row in owner.get("TemplatedPolicies", ())
    ]
    return (
        _block("Policies:", *linked)
        + _block("Service Identities:", *services)
        + _block("Node Identities:", *nodes)
        + _block("Templated Policies:", *templated)
    )


def _rendered(template: str, name: str, datacenters: list[str] | None) -> str:
    rules = TEMPLATES[template].render(name) if template in TEMPLATES else "(unknown template)"
    return _block(f"Name: {name or template}", _rules(rules, datacenters))


def _about(row: AclRow) -> str:
    return f"ID: {row['ID']}\nDescription: {row['Description']}\n"


def _rules(rules: str, datacenters: list[str] | None) -> str:
    return f"Datacenters: {', '.join(datacenters or ['all'])}\n" + _block(
        "Rules:", f"{rules.strip()}\n\n"
    )


def _block(title: str, *parts: str) -> str:
    return f"{title}\n" + indent("".join(parts), "\t") if parts else ""
