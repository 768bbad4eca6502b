"""Computes the names that binding rules give to the identity of a login.

Unlike in Consul, a login fails if a missing or empty claim would shorten a name, so `admin${value.x}` never
grants `admin`. A service or node identity with capitals is granted in both spellings, unless the token's
policies deny the lower-case one at that time. Later policies must therefore name both. Proxies that Consul
configures compare names exactly, so their services need an intention that denies `*`.

Also unlike in Consul, a claim never chooses a built-in policy, one with `acl = "write"`, or a role that has
either. A user who can create a project named `global-management` or `proconsul-replication` at the issuer
would otherwise get a management token.
"""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct

from proconsul.domain.acl import types as t
from proconsul.domain.acl.ready_roles import ADMIN_ROLE
from proconsul.domain.acl.templates import (
    NODE_TEMPLATE,
    NOMAD_SERVER_TEMPLATE,
    SERVICE_TEMPLATE,
    check_template,
)
from proconsul.domain.errors import DomainError
from proconsul.util.gocase import ascii_lower
from proconsul.util.goquote import go_quote

SERVICE = "service"
NODE = "node"
ROLE = "role"
POLICY = "policy"
TEMPLATE = "templated-policy"
_NAMES = {SERVICE: t.IDENTITY_NAME, NODE: t.IDENTITY_NAME, ROLE: t.ROLE_NAME, POLICY: t.POLICY_NAME}
BIND_TYPES = (*_NAMES, TEMPLATE)
_IDENTITY_TEMPLATES = {SERVICE_TEMPLATE: SERVICE, NODE_TEMPLATE: NODE}
_BUILTIN_POLICY_IDS = (t.POLICY_MANAGEMENT_ID, t.POLICY_READ_ONLY_ID)
_RESERVED_NAMES = {
    POLICY: ("global-management", "builtin/global-read-only"),
    ROLE: (ADMIN_ROLE,),
    TEMPLATE: (NOMAD_SERVER_TEMPLATE,),  # It has `acl:write`.
}

_VARIABLE = re.compile(r"\$\{([^${}]*)\}")
"""Unicode's rules would turn the Kelvin sign into `k`, and so one user's name into that of another."""


class LoginIdentity(NamedTuple):
    """What an auth method has verified about a caller."""

    fields: Struct
    """The row that selectors are evaluated on."""
    variables: Mapping[str, str]
    """The values of `${...}`. An attribute that the caller lacks is empty."""


def interpolate(text: str, variables: Mapping[str, str]) -> str:
    """Replaces each `${name}`. Raises `DomainError` for unknown names and other expressions."""

    def value(found: re.Match[str]) -> str:
        if (name := found[1].strip()) not in variables:
            known = ", ".join(sorted(variables)) or "none"
            raise DomainError(f"unknown variable accessed: {name} (the variables are: {known})")
        return variables[name]

    return _VARIABLE.sub(value, text)


def token_name(method: t.ACLAuthMethod, variables: Mapping[str, str]) -> str:
    """Returns the name of a login's token, or "" if the method has no format. Raises `DomainError`."""
    own = {"auth_method_type": method.type, "auth_method_name": method.name}
    return interpolate(method.token_name_format or "", {**variables, **own})


def empty_variables(rule: t.ACLBindingRule, variables: Mapping[str, str]) -> list[str]:
    """Returns the variables that the rule uses, and for which the caller has no value."""
    text = rule.bind_name + (rule.bind_vars.name if rule.bind_vars else "")
    return [name for name in map(str.strip, _VARIABLE.findall(text)) if not variables.get(name)]


def has_variables(rule: t.ACLBindingRule) -> bool:
    """Returns True if claims choose the bind name."""
    return _VARIABLE.search(rule.bind_name) is not None


def is_reserved(bind_type: str, name: str, policy_ids: Iterable[str]) -> bool:
    """Returns True if only a rule without variables may bind this name, which is in lower case.

    `policy_ids` are the policies that the name stands for. They decide too, since rows can be renamed.
    """
    is_builtin = any(policy_id in _BUILTIN_POLICY_IDS for policy_id in policy_ids)
    return is_builtin or name in _RESERVED_NAMES.get(bind_type, ())


def bound_name(rule: t.ACLBindingRule, variables: Mapping[str, str]) -> str:
    """Returns the name of the service, node, role or policy of a rule. Raises `DomainError`."""
    if rule.bind_type not in _NAMES:
        raise DomainError(f"unknown BindType {go_quote(rule.bind_type)}")
    name = interpolate(rule.bind_name, _lowered(variables))
    if not _NAMES[rule.bind_type].fullmatch(name):
        raise DomainError(
            f"computed {go_quote(rule.bind_type)} bind name for bind target is invalid: "
            + go_quote(name[:300])
        )
    return name


def bound_template(rule: t.ACLBindingRule, variables: Mapping[str, str]) -> t.ACLTemplatedPolicy:
    """Returns the templated policy of a rule. Raises `DomainError`."""
    variables = _lowered(variables)
    name = interpolate(rule.bind_vars.name, variables) if rule.bind_vars else ""
    policy = t.ACLTemplatedPolicy(
        interpolate(rule.bind_name, variables), t.ACLTemplateVariables(name) if name else None
    )
    check_template(policy)
    return policy


def spelled_identity(
    rule: t.ACLBindingRule, variables: Mapping[str, str]
) -> tuple[str, str] | None:
    """Returns `SERVICE` or `NODE`, and the rule's name with the capitals of the caller's attributes.

    Returns None if the name has no capitals, or the rule binds something else. The rule must already have
    given a valid name in lower case.
    """
    kind = rule.bind_type
    pattern = rule.bind_name
    if kind == TEMPLATE and rule.bind_vars:
        kind = _IDENTITY_TEMPLATES.get(bound_template(rule, variables).template_name, kind)
        pattern = rule.bind_vars.name
    name = interpolate(pattern, variables)
    return (kind, name) if kind in (SERVICE, NODE) and name != name.lower() else None


def _lowered(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: ascii_lower(value) for name, value in variables.items()}
