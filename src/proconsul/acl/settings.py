"""Settings of the ACL system (`acl` in the configuration), for servers and clients alike."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

from msgspec import field

from proconsul.util import defaults
from proconsul.util.section import Section

TOKEN_LIFE_S_MIN = 60.0
TOKEN_LIFE_S_MAX = 2**63 / 1e9  # the longest duration of Go, about 292 years


class AclSettings(Section, frozen=True):
    """Durations in seconds. The agent's own tokens are in `agent.tokens`: they may change."""

    hidden: ClassVar = frozenset(["master_token", "initial_tokens"])

    enabled: bool = False
    default_policy: str = defaults.ACL_DEFAULT_POLICY
    default_intention_policy: str = ""
    """If set, it replaces `default_policy` for calls in the mesh, also while ACLs are off."""
    down_policy: str = defaults.ACL_DOWN_POLICY
    token_ttl_s: float = defaults.ACL_TOKEN_TTL_S
    policy_ttl_s: float = defaults.ACL_POLICY_TTL_S
    role_ttl_s: float = defaults.ACL_ROLE_TTL_S
    disabled_ttl_s: float = defaults.ACL_DISABLED_TTL_S
    """How long a client takes ACLs for off after its servers said so."""
    enable_key_list_policy: bool = False
    token_replication: bool = False
    """Whether a secondary copies the primary's tokens, and may have its own."""
    master_token: str = ""
    """The secret of a token for everything, which the primary's leader makes."""
    initial_tokens: Mapping[str, str] = field(default_factory=dict)
    """The secrets of the first server's own tokens by kind, which it creates once."""
    token_life_s_min: float = TOKEN_LIFE_S_MIN
    token_life_s_max: float = TOKEN_LIFE_S_MAX

    @property
    def allows_by_default(self) -> bool:
        """True if an access is allowed when no rule applies to it."""
        return not self.enabled or self.default_policy == "allow"

    @property
    def allows_calls_by_default(self) -> bool:
        """True if a call in the mesh is allowed when no intention applies to it."""
        policy = self.default_intention_policy
        return policy == "allow" if policy else self.allows_by_default
