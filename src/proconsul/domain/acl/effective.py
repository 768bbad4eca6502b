"""Shows the merged rules of a token to people. Only the authorizer decides what they allow."""

from collections.abc import Iterator, Sequence

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, authorize_all
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import NAMELESS, PolicyRules, Rule, Syntax, merge_rules
from proconsul.domain.acl.types import ACLPolicy
from proconsul.domain.base import GoStruct


class EffectiveRule(GoStruct, frozen=True):
    """The level that wins for one name or prefix, and all policies that have a rule for it."""

    resource: str
    name: str
    prefix: bool
    access: str
    intentions: str
    policies: list[str]


class Trial(GoStruct, frozen=True):
    """Whether an access is allowed. `rule` is None unless a single rule decides."""

    allow: bool
    rule: EffectiveRule | None


def effective_permissions(
    policies: Sequence[ACLPolicy], tried: ACLAuthorizationRequest, *, default_allow: bool
) -> tuple[list[EffectiveRule], Trial | None]:
    """Returns the rules, and a trial if `tried` names a resource. Raises `RulesError`, `DomainError`."""
    parsed = []
    origins: dict[tuple[str, str, bool], set[str]] = {}
    for policy in policies:
        own = parse_rules(policy.rules, Syntax(policy.syntax))
        parsed.append(own)
        for key, _ in _flattened(own):
            origins.setdefault(key, set()).add(policy.name)
    merged = merge_rules(parsed)
    rules = [
        EffectiveRule(*key, rule.policy, rule.intentions, sorted(origins[key]))
        for key, rule in _flattened(merged)
    ]
    rules.sort(key=lambda rule: (rule.resource, rule.name, rule.prefix))
    trial = None
    if tried.resource:
        authorizer = Authorizer(merged, default_allow=default_allow)
        trial = Trial(authorize_all(authorizer, [tried])[0].allow, _deciding(rules, tried))
    return rules, trial


def _flattened(rules: PolicyRules) -> Iterator[tuple[tuple[str, str, bool], Rule]]:
    """Yields each rule with its key: the resource, the name, and whether the name is a prefix."""
    for noun, level in rules.levels.items():
        yield (noun, "", False), Rule("", level)
    for is_prefix, table in ((False, rules.exact), (True, rules.prefix)):
        for resource, named in table.items():
            yield from (((resource.key, rule.name, is_prefix), rule) for rule in named)


def _deciding(rules: list[EffectiveRule], tried: ACLAuthorizationRequest) -> EffectiveRule | None:
    name = "" if tried.resource in NAMELESS else tried.segment
    if tried.access.lower() == "write-prefix" or (tried.resource, name) == ("intention", "*"):
        return None
    resource = "service" if tried.resource == "intention" else tried.resource
    matching = [
        rule
        for rule in rules
        if rule.resource == resource
        and (name.startswith(rule.name) if rule.prefix else name == rule.name)
    ]
    if not matching and resource in ("mesh", "peering"):
        return _deciding(rules, ACLAuthorizationRequest("operator"))
    return max(matching, key=lambda rule: (not rule.prefix, len(rule.name)), default=None)
