"""Checks that the endpoints for tokens, policies and roles share.

What callers write is checked before it becomes a command. These functions raise `RequestError` with
Consul's message (agent/consul/acl_endpoint.go).
"""

from collections.abc import Mapping
from copy import replace

from msgspec import UNSET, UnsetType

from proconsul.acl.filtering import require
from proconsul.domain.acl.templates import check_template
from proconsul.domain.acl.types import (
    IDENTITY_NAME,
    POLICY_NAME,
    RESERVED_PREFIX,
    ROLE_NAME,
    ACLLink,
    ACLNodeIdentity,
    ACLPolicy,
    ACLRole,
    ACLServiceIdentity,
    ACLTemplatedPolicy,
    TemplatedPolicies,
)
from proconsul.domain.catalog.validate import is_uuid
from proconsul.server.context import new_id
from proconsul.server.reads import RequestError
from proconsul.state.acl_queries import AclQueries
from proconsul.state.errors import StateError
from proconsul.state.table import Table
from proconsul.util.goquote import go_quote

_NAMES = {"policy": POLICY_NAME, "role": ROLE_NAME}


# --- ids and names


def token_id(rows: AclQueries, given: str, field: str) -> str:
    """A new token's accessor or secret: the one that its creator chose, or a random one."""

    def is_taken(row_id: str) -> bool:
        # No token's accessor may be the secret of another one.
        return rows.find_by_accessor(row_id) is not None or rows.find_by_secret(row_id) is not None

    if not given:
        return new_id(is_taken)
    if not is_uuid(given):
        raise RequestError(f"Invalid Token: {field} is not a valid UUID")
    if is_taken(given):
        raise RequestError(f"Invalid Token: {field} is already in use")
    if given.startswith(RESERVED_PREFIX):
        raise RequestError(
            f"Invalid Token: UUIDs with the prefix {go_quote(RESERVED_PREFIX)} are reserved"
        )
    return given


def identified[Named: (ACLPolicy, ACLRole)](
    rows: AclQueries, table: Table[Named], row: Named
) -> Named:
    """A new policy or role with an id, or a change of one that exists. Its name must be free."""
    noun = table.noun
    title = table.noun.capitalize()
    if not row.name:
        raise RequestError(f"Invalid {title}: no Name is set")
    if not _NAMES[noun].fullmatch(row.name):
        raise RequestError(
            f"Invalid {title}: invalid Name. Only alphanumeric characters, '-' and '_' are allowed"
        )
    is_name_taken = rows.find_by_name(table, row.name) is not None
    if not row.id:
        if is_name_taken:
            raise RequestError(
                f"Invalid {title}: A {title} with Name {go_quote(row.name)} already exists"
            )
        return replace(row, id=new_id(lambda new: rows.find(table, new) is not None))
    if not is_uuid(row.id):
        raise RequestError(f"{title} ID invalid UUID")
    existing = rows.find(table, row.id)
    if existing is None:
        raise RequestError(f"cannot find {noun} {row.id}")
    if existing.name != row.name and is_name_taken:
        raise RequestError(
            f"Invalid {title}: A {noun} with name {go_quote(row.name)} already exists"
        )
    return row


# --- permissions


def rows_of_token[T](ids: list[str] | None, rows: Mapping[str, T | None]) -> list[T] | None:
    """The rows with these ids, each once, for agents that resolve a token. None stands for an invalid row.

    Raises `PermissionDeniedError` if one of the ids does not belong to the token, that is, to `rows`.
    """
    asked = dict.fromkeys(ids or ())
    require(asked.keys() <= rows.keys())
    return [row for row_id in asked if (row := rows[row_id]) is not None] or None


# --- links


def links_by_id[Named: (ACLPolicy, ACLRole)](
    rows: AclQueries,
    table: Table[Named],
    links: list[ACLLink] | None,
    *,
    ids_must_exist: bool = True,
) -> list[ACLLink] | None:
    """The links with ids alone, each once: what they lead to may get another name."""
    ids: dict[str, None] = {}
    for link in links or ():
        row_id = link.id
        if not row_id:
            named = rows.stored_by_name(table, link.name)
            if named is None:
                raise RequestError(f"No such ACL {table.noun} with name {go_quote(link.name)}")
            row_id = named.id
        elif ids_must_exist and not _exists(rows, table, row_id):
            raise RequestError(f"No such ACL {table.noun} with ID {go_quote(row_id)}")
        ids[row_id] = None
    return [ACLLink(row_id) for row_id in ids] or None


def _exists[Named: (ACLPolicy, ACLRole)](
    rows: AclQueries, table: Table[Named], row_id: str
) -> bool:
    try:
        # Only `by_id` reports an invalid ID, but it is too slow for a thousand links.
        return (rows.stored(table, row_id) or rows.find(table, row_id)) is not None
    except StateError as error:
        raise RequestError(
            f"Error looking up {table.noun} for id {go_quote(row_id)}: {error}"
        ) from error


# --- identities


def service_identities(
    identities: list[ACLServiceIdentity] | None,
    noun: str,
    *,
    local: bool = False,
    of_login: bool = False,
) -> list[ACLServiceIdentity] | None:
    """Each service once, sorted. `noun` says what has them, and `local` that it is a local token."""
    merged: dict[str, list[list[str]]] = {}
    for identity in identities or ():
        name = identity.service_name
        datacenters = identity.datacenters or []
        if not name:
            raise RequestError(f"Service identity is missing the service name field on this {noun}")
        if local and datacenters:
            raise RequestError(
                f"Service identity {go_quote(name)} cannot specify a list of datacenters on a "
                "local token"
            )
        if not _is_identity_name(name, of_login):
            raise RequestError(
                f"Service identity {go_quote(name)} has an invalid name. Only lowercase alphanumeric "
                "characters, '-' and '_' are allowed"
            )
        merged.setdefault(name, []).append(datacenters)
    return [ACLServiceIdentity(name, _united(merged[name])) for name in sorted(merged)] or None


def _is_identity_name(name: str, of_login: bool) -> bool:
    """Only the token of a login may have capitals, which come from the caller's verified name."""
    return name.isascii() and bool(IDENTITY_NAME.fullmatch(name.lower() if of_login else name))


def _united(lists: list[list[str]]) -> list[str] | None:
    """Returns the datacenters of all identities of one service. None means all of them."""
    if not all(lists):
        return None
    return lists[0] if len(lists) == 1 else sorted(set[str]().union(*lists))


def node_identities(
    identities: list[ACLNodeIdentity] | None, noun: str, *, of_login: bool = False
) -> list[ACLNodeIdentity] | None:
    """Each node once, sorted."""
    for identity in identities or ():
        if not identity.node_name:
            raise RequestError(f"Node identity is missing the node name field on this {noun}")
        if not identity.datacenter:
            raise RequestError(f"Node identity is missing the datacenter field on this {noun}")
        if not _is_identity_name(identity.node_name, of_login):
            raise RequestError(
                "Node identity has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are "
                "allowed"
            )
    unique = {(one.node_name, one.datacenter): one for one in identities or ()}
    return [unique[key] for key in sorted(unique)] or None


def templated_policies(
    policies: TemplatedPolicies, *, local: bool = False
) -> list[ACLTemplatedPolicy] | UnsetType:
    """Returns the policies in their order, without duplicates. `local` says that a local token has them."""
    unique = {}
    for policy in policies or ():
        check_template(policy)
        if local and policy.datacenters:
            raise RequestError(
                f"Templated policy {go_quote(policy.template_name)} cannot specify a list of "
                "datacenters on a local token"
            )
        unique[policy.template_name, policy.name, frozenset(policy.datacenters or ())] = policy
    return list(unique.values()) or UNSET
