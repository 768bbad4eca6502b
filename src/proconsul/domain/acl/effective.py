"""Shows the merged rules of a token to people. Only the authorizer decides what they allow."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from proconsul.domain.acl.authorizers import authorizer_in_steps
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, answers
from proconsul.domain.acl.rules import (
    NAMELESS,
    PolicyRules,
    Rule,
    Syntax,
    merged_in_steps,
    rules_in_steps,
)
from proconsul.domain.acl.types import ACLPolicy
from proconsul.domain.base import GoStruct
from proconsul.util.steps import Steps, chosen, emptied, ordered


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


def effective_rights(
    policies: Sequence[ACLPolicy], tried: ACLAuthorizationRequest, *, default_allow: bool
) -> Steps[tuple[list[EffectiveRule], Trial | None]]:
    """Returns the rules, and a trial if `tried` names a resource. Raises `RulesError`, `DomainError`."""
    parsed, origins = [], dict[tuple[str, str, bool], set[str]]()
    for policy in policies:
        own = yield from rules_in_steps(policy.rules, Syntax(policy.syntax))
        parsed.append(own)
        yield
        for key, _ in _flattened(own):
            origins.setdefault(key, set()).add(policy.name)
            yield
    rules = []
    for key, rule in _flattened((yield from merged_in_steps(parsed))):
        rules.append(EffectiveRule(*key, rule.policy, rule.intentions, sorted(origins.pop(key))))
        yield
    rules = yield from ordered(rules, lambda rule: (rule.resource, rule.name, rule.prefix))
    trial = None
    if tried.resource:
        authorizer = yield from authorizer_in_steps(parsed, default_allow=default_allow)
        trial = Trial(answers(authorizer, [tried])[0].allow, (yield from _deciding(rules, tried)))
    yield from emptied(parsed)
    return rules, trial


def _flattened(rules: PolicyRules) -> Iterator[tuple[tuple[str, str, bool], Rule]]:
    """Yields each rule with its key: the resource, the name, and whether the name is a prefix."""
    for noun, level in rules.levels.items():
        yield (noun, "", False), Rule("", level)
    for is_prefix, table in ((False, rules.exact), (True, rules.prefix)):
        for resource, named in table.items():
            yield from (((resource.key, rule.name, is_prefix), rule) for rule in named)


def _deciding(
    rules: list[EffectiveRule], tried: ACLAuthorizationRequest
) -> Steps[EffectiveRule | None]:
    name = "" if tried.resource in NAMELESS else tried.segment
    if tried.access.lower() == "write-prefix" or (tried.resource, name) == ("intention", "*"):
        return None
    resource = "service" if tried.resource == "intention" else tried.resource
    matching = yield from chosen(
        rules,
        lambda rule: (
            rule.resource == resource
            and (name.startswith(rule.name) if rule.prefix else name == rule.name)
        ),
    )
    if not matching and resource in ("mesh", "peering"):
        return (yield from _deciding(rules, ACLAuthorizationRequest("operator")))
    return max(matching, key=lambda rule: (not rule.prefix, len(rule.name)), default=None)
