"""The rules of the built-in policies. Each version of Consul refuses every text but its own in the log."""

from copy import replace
from typing import Any

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t

_CURRENT = t.MANAGEMENT_RULES.replace(
    "query_prefix", 'mesh = "write"\npeering = "write"\nquery_prefix'
)
RULES_1_8 = {t.POLICY_MANAGEMENT_ID: t.MANAGEMENT_RULES}
CURRENT_RULES = {
    t.POLICY_MANAGEMENT_ID: _CURRENT,
    t.POLICY_READ_ONLY_ID: _CURRENT.replace('"write"', '"read"'),
}
"""By the ID of the policy. Both texts of the management policy grant the same."""
NAMES = {
    t.POLICY_MANAGEMENT_ID: "builtin global-management",
    t.POLICY_READ_ONLY_ID: "builtin/global-read-only",
}
"""What errors call the policies."""


def with_rules(command: Any, rules: dict[str, str]) -> Any:
    """Returns a command that servers with these built-in rules accept, whichever version the primary has.

    Hashes stay as they are, so that replication finds no difference.
    """
    if isinstance(command, r.ACLPolicyBatchDeleteRequest):
        return replace(
            command, policy_ids=[id_ for id_ in command.policy_ids or () if id_ not in rules]
        )
    policies = [replace(row, rules=rules.get(row.id, row.rules)) for row in command.policies or ()]
    return replace(command, policies=policies)
