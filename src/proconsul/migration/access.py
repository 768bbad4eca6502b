"""Finds the policies, tokens, roles and binding rules that would grant something else under our servers.

It gives each row to the code that resolves tokens and logins. The results name a token by its accessor.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from proconsul.acl.auth.validators import build_validator
from proconsul.compat.releases import Support
from proconsul.domain.acl import bindings
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import RulesError, Syntax
from proconsul.domain.acl.templates import (
    NODE_TEMPLATE,
    SERVICE_TEMPLATE,
    TEMPLATES,
    Template,
    render_template,
)
from proconsul.domain.acl.types import ACLRole, ACLToken
from proconsul.domain.errors import DomainError
from proconsul.migration.findings import Findings
from proconsul.runtime.scope import TaskScope
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, TOKENS
from proconsul.state.tables import Tables
from proconsul.util.errors import ProconsulError

_IDENTITY_TEMPLATES = {bindings.SERVICE: SERVICE_TEMPLATE, bindings.NODE: NODE_TEMPLATE}
"""Consul takes the rules of service and node identities from these templates."""


def check_access(findings: Findings) -> None:
    """Adds to `findings`, which must have the members and the state."""
    tables = findings.store.tables
    for policy in POLICIES.rows(tables).values():
        try:
            parse_rules(policy.rules, Syntax(policy.syntax))
        except RulesError as error:
            findings.obstacles.append(f"The tokens with policy/{policy.name} would fail: {error}")
    for name, owner in _owners(tables):
        for templated in owner.templated_policies or ():
            try:
                render_template(templated)
            except DomainError as error:
                findings.obstacles.append(
                    f"{name} would lose a template, so give it a policy instead: {error}"
                )
    _check_logins(findings, tables)
    _compare_templates(findings, tables)


def _owners(tables: Tables) -> Iterator[tuple[str, ACLToken | ACLRole]]:
    yield from ((f"token/{row.accessor_id}", row) for row in TOKENS.rows(tables).values())
    yield from ((f"role/{row.name}", row) for row in ROLES.rows(tables).values())


def blank_identities(tables: Tables) -> dict[str, bindings.LoginIdentity]:
    """Returns a caller without values for each auth method that we can use, by its name in lower case."""
    identities = {}
    for method in AUTH_METHODS.rows(tables).values():
        with suppress(ProconsulError):  # the handshakes report it
            validator = build_validator(method, TaskScope("unused").spawn)
            identities[method.name.lower()] = validator.blank
    return identities


def _check_logins(findings: Findings, tables: Tables) -> None:
    examples = {
        name: dict.fromkeys(blank.variables, "a")
        for name, blank in blank_identities(tables).items()
    }
    for method in AUTH_METHODS.rows(tables).values():
        try:
            if (variables := examples.get(method.name.lower())) is not None:
                bindings.token_name(method, variables)
        except DomainError as error:
            findings.warnings.append(
                f"The tokens of the auth method {method.name} would have no name: {error}"
            )
    for rule in BINDING_RULES.rows(tables).values():
        is_template = rule.bind_type == bindings.TEMPLATE
        # Only a real login shows which template its claims choose.
        if (variables := examples.get(rule.auth_method.lower())) is None or (
            is_template and bindings.has_variables(rule)
        ):
            continue
        try:
            (bindings.bound_template if is_template else bindings.bound_name)(rule, variables)
        except DomainError as error:
            findings.obstacles.append(
                f"The logins that match binding rule {rule.id} would fail: {error}"
            )


def _compare_templates(findings: Findings, tables: Tables) -> None:
    users = _users_of_templates(tables)
    if findings.templates is None:
        is_tested = all(server.support is Support.TESTED for server in findings.consul_servers)
        if not is_tested and (names := sorted(users.keys() - _IDENTITY_TEMPLATES.values())):
            findings.warnings.append(
                f"This version of Consul may give {', '.join(names)} other rules than we do: a check"
                " of the running datacenter compares them"
            )
        return
    for name in sorted(users.keys() & TEMPLATES.keys() & findings.templates.keys()):
        try:
            theirs = _grants(Template("", findings.templates[name]))
        except RulesError as error:
            findings.unchecked.append(f"Consul's template {name} could not be read: {error}")
            continue
        ours = _grants(TEMPLATES[name])
        holders = ", ".join(sorted(users[name]))
        if lost := ", ".join(sorted(theirs - ours)):
            findings.obstacles.append(
                f"{holders} would lose {lost} of the template {name}: use a policy instead"
            )
        if gained := ", ".join(sorted(ours - theirs)):
            findings.obstacles.append(
                f"{holders} would gain {gained} by the template {name}: use a policy instead"
            )


def _users_of_templates(tables: Tables) -> Mapping[str, set[str]]:
    users: dict[str, set[str]] = {}
    for name, owner in _owners(tables):
        used = [row.template_name for row in owner.templated_policies or ()]
        used += [SERVICE_TEMPLATE] if owner.service_identities else []
        used += [NODE_TEMPLATE] if owner.node_identities else []
        for template in used:
            users.setdefault(template, set()).add(name)
    for rule in BINDING_RULES.rows(tables).values():
        if rule.bind_type == bindings.TEMPLATE:
            used = list(TEMPLATES) if bindings.has_variables(rule) else [rule.bind_name]
        else:
            used = list(filter(None, [_IDENTITY_TEMPLATES.get(rule.bind_type)]))
        for template in used:
            users.setdefault(template, set()).add(f"binding rule {rule.id}")
    return users


def _grants(template: Template) -> set[str]:
    """Returns a template's rules in a form that ignores their order and layout. Raises `RulesError`."""
    rules = parse_rules(template.render("NAME"), Syntax.CURRENT)
    grants = {f"{noun}:{level}" for noun, level in rules.levels.items()} | set(rules.unknown)
    for suffix, group in (("", rules.exact), ("_prefix", rules.prefix)):
        for resource, named in group.items():
            for rule in named:
                grants.add(f'{resource.key}{suffix}:{rule.policy} on "{rule.name}"')
                if rule.intentions:
                    grants.add(f'intentions{suffix}:{rule.intentions} on "{rule.name}"')
    return grants
