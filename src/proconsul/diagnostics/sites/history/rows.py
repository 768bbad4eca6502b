"""Finds the stored objects that a write is about, so that the history can compare their versions.

A key comes from a caller and may be a secret, so it is used only for the lookup.
"""

from contextlib import suppress
from typing import Any

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.diagnosis import changes as c
from proconsul.domain.federation.deletions import DeletionsRequest
from proconsul.domain.mesh.ca.people import PersonAddition
from proconsul.domain.mesh.config_entries.kinds import SERVICE_INTENTIONS
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.opaque import to_delete
from proconsul.domain.mesh.config_entries.transaction import KEEP, EntryTransaction
from proconsul.domain.mesh.intentions.types import Intention, IntentionRequest
from proconsul.state.store import Store
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, Table
from proconsul.util.errors import ProconsulError
from proconsul.util.gocase import go_lower

type RowKey = tuple[str, str]
"""A kind, and an ID or a name."""

_BY_SECRET = "token-secret"
_BY_ID: dict[str, Table[Any]] = {c.POLICY: POLICIES, c.ROLE: ROLES, c.BINDING_RULE: BINDING_RULES}
_PATHS: dict[type, tuple[str, str]] = {
    r.ACLTokenSetRequest: (c.TOKEN, "acl_token.accessor_id"),
    r.ACLTokenDeleteRequest: (c.TOKEN, "token_id"),
    r.ACLPolicySetRequest: (c.POLICY, "policy.id"),
    r.ACLPolicyDeleteRequest: (c.POLICY, "policy_id"),
    r.ACLRoleSetRequest: (c.ROLE, "role.id"),
    r.ACLRoleDeleteRequest: (c.ROLE, "role_id"),
    r.ACLBindingRuleSetRequest: (c.BINDING_RULE, "binding_rule.id"),
    r.ACLBindingRuleDeleteRequest: (c.BINDING_RULE, "binding_rule_id"),
    r.ACLAuthMethodSetRequest: (c.AUTH_METHOD, "auth_method.name"),
    r.ACLAuthMethodDeleteRequest: (c.AUTH_METHOD, "auth_method_name"),
    r.ACLRequest: (_BY_SECRET, "acl.id"),
    t.ACLToken: (c.TOKEN, "accessor_id"),
    PersonAddition: (c.TOKEN, "token.accessor_id"),
    t.ACLPolicy: (c.POLICY, "id"),
    t.ACLRole: (c.ROLE, "id"),
    t.ACLBindingRule: (c.BINDING_RULE, "id"),
    ACL: (_BY_SECRET, "id"),
}
"""For the requests and responses of ACLs, the kind of the key and the path of its attribute."""


def keys_of_request(store: Store, request: Any) -> list[RowKey]:
    """Returns the rows that a request names. An intention is a part of its destination's entry."""
    match request:
        case ConfigEntryRequest(entry=entry):
            # Some kinds have a fixed name, which a request may omit.
            with suppress(ProconsulError):
                entry = to_delete(entry.KIND, entry.name, 0).normalize()
            return [(entry.KIND, go_lower(entry.name))]
        case EntryTransaction(changes=changes):
            return [change.key for change in changes if change.op != KEEP]
        case DeletionsRequest(deletions=deletions):  # Each token is deleted by a call of its own.
            names = sorted({row.key.destination for row in deletions})
            return [(SERVICE_INTENTIONS, name) for name in names if name]
        case IntentionRequest(intention=Intention() as intention):
            names = [intention.destination_name]
            if intention.id:
                with suppress(ProconsulError):  # The ID is malformed.
                    stored = store.intentions.find(intention.id)
                    if stored.value:
                        names.append(stored.value.destination_name)
            return [(SERVICE_INTENTIONS, go_lower(name)) for name in names if name]
        case _:
            return _acl_keys(request)


def keys_of_response(request: Any, response: Any) -> list[RowKey]:
    """Returns the rows whose IDs the server has chosen."""
    if isinstance(request, r.ACLRequest) and response:
        return [(_BY_SECRET, response)]
    return _acl_keys(response)


def _acl_keys(message: Any) -> list[RowKey]:
    if type(message) not in _PATHS:
        return []
    kind, path = _PATHS[type(message)]
    for name in path.split("."):
        message = getattr(message, name, None)
    if not message:
        return []
    return [(kind, message if kind == _BY_SECRET else go_lower(message))]


def row_of(store: Store, key: RowKey) -> Any:
    """Returns the stored row, or None."""
    kind, name = key
    with suppress(ProconsulError):  # The ID is malformed.
        if kind in _BY_ID:
            return store.acl.find(_BY_ID[kind], name)
        if kind == c.TOKEN:
            return store.acl.find_by_accessor(name)
        if kind == _BY_SECRET:
            return store.acl.find_by_secret(name)
        if kind == c.AUTH_METHOD:
            return store.acl.find_by_name(AUTH_METHODS, name)
        return store.config_entries.find(kind, name)
    return None
