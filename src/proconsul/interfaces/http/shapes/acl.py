"""The bodies of the routes about ACLs."""

from proconsul.domain.acl.effective import EffectiveRule, Trial
from proconsul.domain.acl.types import ACLPolicy, ACLRole, ACLToken
from proconsul.domain.base import GoStruct


class BootstrapOptions(GoStruct, frozen=True):
    """The secret of the first token. Without one, it is generated."""

    bootstrap_secret: str = ""


class BootstrapToken(ACLToken, kw_only=True, frozen=True):
    """The first token. `id` repeats its secret for old clients."""

    id: str


class ExpandedToken(ACLToken, kw_only=True, frozen=True):
    """A token with the policies and roles that it links."""

    expanded_policies: list[ACLPolicy]
    expanded_roles: list[ACLRole]
    agent_acl_default_policy: str
    agent_acl_down_policy: str
    resolved_by_agent: str


class SignInAddress(GoStruct, frozen=True):
    """The address at which a person signs in."""

    auth_url: str


class PolicyTemplateInfo(GoStruct, frozen=True):
    """A built-in template for policies."""

    template_name: str
    schema: str
    template: str
    description: str


class RulesCheck(GoStruct, frozen=True):
    """What is wrong with the rules of a policy. Each field is a message, or empty."""

    error: str = ""
    warning: str = ""


class TokenPermissions(GoStruct, frozen=True):
    """The effective rules of a token in one datacenter."""

    accessor_id: str
    description: str
    datacenter: str
    default_policy: str
    rules: list[EffectiveRule]
    trial: Trial | None
