"""The settings of access control, for servers and clients alike."""

from collections.abc import Mapping
from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup, derived
from proconsul.settings.rules import is_not_positive, is_zero, one_of

_INTENTION_POLICY = one_of(
    ("", "allow", "deny"),
    "Unsupported default intention policy: {value}",
    "Use allow or deny, or remove it",
)


class AclTokens(SettingGroup, frozen=True):
    """The tokens in files. Read the current ones from `agent.tokens`, because the API can change them."""

    block = Block("acl.tokens.{}", debug="ACL{}Token", reloadable=True, secret=True)

    default: Annotated[str, Setting(deprecated="acl_token", debug="ACLToken")] = ""
    """The token for requests that have none. Without it, they use the anonymous token."""
    agent: Annotated[str, Setting(deprecated="acl_agent_token")] = ""
    """The token with which the agent updates its node in the catalog. It needs `node:write` on the node.
    Default: the default token."""
    agent_master: Annotated[
        str,
        Setting(
            "acl.tokens.agent_recovery",
            alias="acl.tokens.agent_master",
            deprecated="acl_agent_master_token",
        ),
    ] = ""
    """A secret that this agent accepts without asking a server, for `agent:write` on itself and
    `node:read`."""
    master: Annotated[
        str,
        Setting(
            "acl.tokens.initial_management",
            alias="acl.tokens.master",
            deprecated="acl_master_token",
        ),
    ] = ""
    """On the primary's servers: the secret of a management token that the leader creates, in place of `acl
    bootstrap`. A new value needs a restart."""
    replication: Annotated[str, Setting(deprecated="acl_replication_token")] = ""
    """On servers: the token with which a secondary [copies data from the
    primary](../how-to/shared-data.md#what-datacenters-share)."""
    dns: Annotated[str, Setting(debug="")] = ""
    """The token for DNS questions. It needs to read the nodes, services and queries that are asked for.
    Default: the default token."""
    registration: Annotated[
        str, Setting("acl.tokens.config_file_service_registration", debug="")
    ] = ""
    """The token for services and checks in files that have no `token`. Default: the default token."""


class InitialTokens(SettingGroup, frozen=True):
    block = Block("acl.initial_tokens.{}")

    agent: str = ""
    """A UUID from which the first server of a federation creates its agent token, once. `proconsul setup`
    writes [these secrets](../how-to/add-a-site.md#invitations). Consul lacks them."""
    dns: str = ""
    """The secret of that server's DNS token."""
    replication: str = ""
    """The secret of that server's replication token."""
    gateway: str = ""
    """The secret of the first mesh gateway's token."""
    edge: str = ""
    """The secret of the first edge's token."""
    ssh: str = ""
    """The secret of the first SSH entrance's token."""


class AclSettings(SettingGroup, frozen=True):
    block = Block("acl.{}", debug="ACL{}")

    enabled: Annotated[bool, Setting(debug="ACLsEnabled")] = False
    """Checks the token of every request. Set it on all agents."""
    default_policy: Annotated[str, Setting(deprecated="acl_default_policy")] = "allow"
    """`allow` or `deny`: the decision if no rule of the token applies. Use `deny` in production."""
    down_policy: Annotated[str, Setting(deprecated="acl_down_policy")] = "extend-cache"
    """What happens if no server can resolve a token. `extend-cache` keeps using cached permissions, and
    denies other tokens. `async-cache` also refreshes them in the background instead of waiting. `deny` and
    `allow` decide every such request."""
    token_ttl_s: Annotated[float, Setting(deprecated="acl_ttl", default_if=is_zero)] = 30.0
    """How long an agent caches a token that it has fetched. A deleted token may work for this long."""
    policy_ttl_s: Annotated[float, Setting(default_if=is_not_positive)] = 30.0
    """How long an agent caches a policy."""
    role_ttl_s: Annotated[float, Setting(default_if=is_not_positive)] = 30.0
    """How long an agent caches a role."""
    disabled_ttl_s: float = 120.0
    """How long a client waits before it asks again, after the servers have said that ACLs are off."""
    enable_key_list_policy: Annotated[bool, Setting(deprecated="acl_enable_key_list_policy")] = (
        False
    )
    """Listing keys needs `key:list` on the prefix."""
    enable_remote_discovery: Annotated[bool, Setting(debug="")] = False
    """On servers: a local token that may read all services and nodes looks them up in other datacenters with
    `acl.tokens.dns`, instead of as the anonymous token. Pods need this or an anonymous policy."""
    enable_token_replication: Annotated[
        bool, Setting(deprecated="enable_acl_replication", debug="ACLTokenReplication")
    ] = False
    """A secondary copies global tokens, so that they work without the primary. Local tokens and logins need
    it."""
    enable_token_persistence: bool = False
    """Saves the tokens of `acl set-agent-token` in the data directory."""
    tokens: AclTokens = AclTokens()
    initial_tokens: Annotated[Mapping[str, str], derived(InitialTokens, secret=True)] = {}
    """The secrets of the first server's own tokens by kind, which it creates once."""

    # Topic: Services and checks
    default_intention_policy: Annotated[str, Setting("{}", debug="{}", rule=_INTENTION_POLICY)] = ""
    """`allow` or `deny`: the decision about calls that match no intention. Default: as
    `acl.default_policy`."""

    @property
    def allows_by_default(self) -> bool:
        """True if an access is allowed when no rule applies to it."""
        return not self.enabled or self.default_policy == "allow"

    @property
    def allows_calls_by_default(self) -> bool:
        """True if a call in the mesh is allowed when no intention applies to it."""
        policy = self.default_intention_policy
        return policy == "allow" if policy else self.allows_by_default
