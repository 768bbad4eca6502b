"""Parses and validates the rules of a policy (acl/policy.go). `rules_text` reads their syntax."""

from __future__ import annotations

from msgspec.structs import replace

from proconsul.domain.acl.rules import (
    NO_RULES,
    WRITE,
    PolicyRules,
    Resource,
    RulesError,
    Syntax,
    is_level,
)
from proconsul.domain.acl.types import MANAGEMENT_RULES
from proconsul.util.goquote import go_quote


def parse_rules(text: str, syntax: Syntax = Syntax.CURRENT) -> PolicyRules:
    """Parses and checks rules. A megabyte takes a second or more. Raises `RulesError`."""
    if not text:
        return NO_RULES
    # Imported here, because servers without ACLs never need HCL
    from proconsul.domain.acl.rules_text import read_rules

    rules = read_rules(text, syntax)
    _validate(rules, syntax)
    if text == MANAGEMENT_RULES:  # the text is that of Consul 1.8, which lacks these two rules
        return replace(rules, mesh=WRITE, peering=WRITE)
    return rules


def _validate(rules: PolicyRules, syntax: Syntax) -> None:
    if rules.acl and not is_level(rules.acl):
        raise RulesError(f"Invalid acl policy: {go_quote(rules.acl)}")
    for resource in Resource:
        for suffix, found in (("", rules.exact), ("_prefix", rules.prefix)):
            # The legacy syntax has only one keyword, which means prefixes.
            noun = resource.key + ("" if syntax is Syntax.LEGACY else suffix)
            for rule in found.get(resource, ()):
                if not is_level(rule.policy, or_list=resource is Resource.KEY):
                    raise RulesError(f"Invalid {noun} policy: {rule.shown(resource)}")
                if rule.intentions and not is_level(rule.intentions):
                    raise RulesError(f"Invalid {noun} intentions policy: {rule.shown(resource)}")
    for noun, policy in rules.levels.items():
        if not is_level(policy):
            raise RulesError(f"Invalid {noun} policy: {go_quote(policy)}")
