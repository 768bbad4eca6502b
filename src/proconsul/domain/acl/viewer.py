"""The policy of `acl viewer`: it reads the state of the cluster, but none of its secrets.

`builtin/global-read-only` is no substitute, since it reads gossip keys, auth methods, logs and all keys.
"""

import hashlib
import json
from collections.abc import Iterable

# Every resource has a rule, so that the policy also holds where the default is to allow. `mesh` and
# `peering` follow `operator`. They are left out because Consul 1.8 does not know them.
_RULES = """\
acl = "deny"
keyring = "deny"
operator = "read"
agent_prefix "" { policy = "deny" }
event_prefix "" { policy = "deny" }
node_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
service_prefix "" { policy = "read", intentions = "read" }
session_prefix "" { policy = "read" }
"""


def viewer_rules(key_prefixes: Iterable[str] = ()) -> str:
    """Returns the rules in HCL. Only keys below `key_prefixes` are readable, and "" stands for all."""
    levels = {"": "deny"} | dict.fromkeys(sorted(key_prefixes), "list")
    return _RULES + "".join(
        f'key_prefix {json.dumps(prefix, ensure_ascii=False)} {{ policy = "{level}" }}\n'
        for prefix, level in levels.items()
    )


def viewer_policy_name(rules: str) -> str:
    """Returns the name of the policy that all viewers with these rules share."""
    return f"viewer-{hashlib.sha256(rules.encode()).hexdigest()[:8]}"
