"""Tokens and rules from before Consul 1.4.

A token contained its rules then. Agents of that time know only prefixes, so they get exact names and prefixes
in the same list (`ConvertToLegacy` in acl/policy.go).
"""

import hashlib
from collections.abc import Iterable
from typing import Any

from proconsul.domain.acl.rules import PolicyRules, Resource, Rule
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import GoStruct, Uint64

_FIELDS = {
    Resource.AGENT: ("Agents", "AgentPrefixes"),
    Resource.KEY: ("Keys", "KeyPrefixes"),
    Resource.NODE: ("Nodes", "NodePrefixes"),
    Resource.SERVICE: ("Services", "ServicePrefixes"),
    Resource.SESSION: ("Sessions", "SessionPrefixes"),
    Resource.EVENT: ("Events", "EventPrefixes"),
    Resource.QUERY: ("PreparedQueries", "PreparedQueryPrefixes"),
}


class ACL(GoStruct, frozen=True, gc=False):
    """A token from before Consul 1.4, which contains its rules. `id` is the secret."""

    id: str = ""
    name: str = ""
    type: str = ""
    rules: str = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


def legacy_of(token: ACLToken) -> ACL | None:
    """Returns a token in the form from before Consul 1.4; None if that is impossible."""
    if not token.type:
        return None
    return ACL(
        id=token.secret_id,
        name=token.description,
        type=token.type,
        rules=token.rules,
        create_index=token.create_index,
        modify_index=token.modify_index,
    )


def token_of(acl: ACL) -> ACLToken:
    """Converts a token from before Consul 1.4 to the current form, without an accessor."""
    return ACLToken(
        secret_id=acl.id,
        description=acl.name,
        type=acl.type,
        rules=acl.rules,
        create_index=acl.create_index,
        modify_index=acl.modify_index,
    ).hashed()


class ACLBootstrap(GoStruct, frozen=True, gc=False):
    """A record in snapshots from before Consul 1.4, which says when the first token was created."""

    allow_bootstrap: bool = False
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


def legacy_policy(versions: Iterable[tuple[str, int]], merged: PolicyRules) -> dict[str, Any]:
    """Returns Go's `acl.Policy` as a map.

    `versions` has the IDs and modify indexes of the merged policies.
    """
    digest = hashlib.blake2b(digest_size=32)
    for policy_id, index in versions:
        digest.update(policy_id.encode() + index.to_bytes(8, "big"))
    policy: dict[str, Any] = {
        "ID": digest.hexdigest(),
        "Revision": 0,
        "ACL": merged.acl,
        "Keyring": merged.keyring,
        "Operator": merged.operator,
    }
    for resource, (together, prefixes) in _FIELDS.items():
        rules = (*merged.exact.get(resource, ()), *merged.prefix.get(resource, ()))
        policy[together] = [_rule(resource, rule) for rule in rules] or None
        policy[prefixes] = None
    return policy


def _rule(resource: Resource, rule: Rule) -> dict[str, str]:
    name_field = resource.value[2]
    fields = {name_field: rule.name, "Policy": rule.policy}
    if resource is Resource.SERVICE:
        fields["Intentions"] = rule.intentions
    return fields
