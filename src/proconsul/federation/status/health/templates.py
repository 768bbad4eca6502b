"""Finds the users of the template `builtin/nomad-server` that lack `mesh = "write"`.

The template has Consul's rules, but an earlier release of ours added that one. Nomad needs it only to write
the config entries of gateways, which nobody can tell from here. So any rule about the mesh ends the finding.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache

from proconsul.domain.acl import bindings
from proconsul.domain.acl import types as t
from proconsul.domain.acl.identities import linked_policies
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import WRITE, RulesError, Syntax
from proconsul.domain.acl.templates import NOMAD_SERVER_TEMPLATE
from proconsul.domain.diagnosis.causes import access
from proconsul.domain.diagnosis.findings import Finding
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.state.keys import uuid_key
from proconsul.state.table import BINDING_RULES, POLICIES, ROLES, TOKENS
from proconsul.state.tables import Tables
from proconsul.util.gocase import equal_fold, go_lower
from proconsul.util.listing import some_names

_NAMES_MAX = 32
"""More than usual, because the operator has to change each row."""


async def nomad_without_mesh(context: ServerContext) -> list[Finding]:
    """Scans all tokens. Names only IDs, because the reader may lack the permission to see more."""
    tables = context.store.tables
    is_primary = context.config.identity.is_primary
    names = []
    for name, ids in list(_template_users(tables, with_global_rows=is_primary)):
        policies = filter(None, (POLICIES.rows(tables).get(uuid_key(each)) for each in ids))
        decided = [await compute(_decides_mesh, row.rules, Syntax(row.syntax)) for row in policies]
        if not any(decided):
            names.append(name)
    if not names:
        return []
    reason = (
        f'{NOMAD_SERVER_TEMPLATE} does not give mesh = "write" to'
        f" {some_names(sorted(names), _NAMES_MAX)}"
    )
    return [access.NOMAD_WITHOUT_MESH.found(reason, datacenter=context.datacenter)]


def _template_users(tables: Tables, *, with_global_rows: bool) -> Iterator[tuple[str, list[str]]]:
    """Yields the name of each row with the template, and the IDs of the policies that come with it."""
    roles = ROLES.rows(tables)
    for token in TOKENS.rows(tables).values():
        if token.templated_policies and (with_global_rows or token.local) and _uses(token):
            linked = filter(None, (roles.get(uuid_key(link.id)) for link in token.roles or ()))
            yield f"token {token.accessor_id}", linked_policies(token, linked)
    for role in filter(_uses, roles.values()) if with_global_rows else ():
        yield f"role {role.id}", [link.id for link in role.policies or ()]
    rules = BINDING_RULES.rows(tables).values()
    for rule in rules:
        if (rule.bind_type, rule.bind_name) == (bindings.TEMPLATE, NOMAD_SERVER_TEMPLATE):
            yield f"binding rule {rule.id}", list(_bound_beside(rule, rules, tables))


def _uses(owner: t.ACLToken | t.ACLRole) -> bool:
    return any(row.template_name == NOMAD_SERVER_TEMPLATE for row in owner.templated_policies or ())


def _bound_beside(
    rule: t.ACLBindingRule, rules: Iterable[t.ACLBindingRule], tables: Tables
) -> Iterator[str]:
    """Yields the IDs of the policies that every login gets to which `rule` applies."""
    for other in rules:
        is_of_method = equal_fold(other.auth_method, rule.auth_method)
        if not (is_of_method and other.selector in ("", rule.selector)):
            continue
        name = go_lower(other.bind_name)
        if other.bind_type == bindings.POLICY and (policy := POLICIES.named(tables, name)):
            yield policy.id
        elif other.bind_type == bindings.ROLE and (role := ROLES.named(tables, name)):
            yield from (link.id for link in role.policies or ())


@lru_cache(64)
def _decides_mesh(text: str, syntax: Syntax) -> bool:
    try:
        rules = parse_rules(text, syntax)
    except RulesError:
        return False
    return bool(rules.mesh) or rules.operator == WRITE
