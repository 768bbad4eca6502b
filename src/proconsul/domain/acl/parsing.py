"""Parses and validates the rules of a policy (acl/policy.go). `rules_text` reads their syntax."""

import re
from copy import replace

from proconsul.domain.acl.rules import (
    NO_RULES,
    WRITE,
    InvalidLevelError,
    PolicyRules,
    Resource,
    Rule,
    RulesError,
    Syntax,
    is_level,
)
from proconsul.domain.acl.types import MANAGEMENT_RULES
from proconsul.util.goquote import go_quote
lazy from proconsul.domain.acl.rules_text import read_rules

_GARBLED = re.compile("[\ud800-\udfff\ufffd]")
"""Bytes that are not UTF-8, and the character by which Go's clients and agents replace them."""
_ESCAPED = re.compile(r"\\(?:U|u(?i:d[89a-f]|fffd))")
"""The escapes that may stand for them."""
_NAME_CHARS_MAX = 64


def parse_rules(text: str, syntax: Syntax = Syntax.CURRENT) -> PolicyRules:
    """Parses and checks rules. A megabyte takes a second or more. Raises `RulesError`."""
    if not text:
        return NO_RULES
    rules = read_rules(text, syntax)
    _validate(rules, syntax)
    if text == MANAGEMENT_RULES:  # the text is that of Consul 1.8, which lacks these two rules
        return replace(rules, mesh=WRITE, peering=WRITE)
    return replace(rules, garbled=_garbled_name(rules)) if may_be_garbled(text) else rules


def may_be_garbled(text: str) -> bool:
    """Returns False if rules have no garbled name, which is much faster than parsing them."""
    return bool((not text.isascii() and _GARBLED.search(text)) or _ESCAPED.search(text))


def _garbled_name(rules: PolicyRules) -> str:
    groups = (*rules.exact.values(), *rules.prefix.values())
    names = (rule.name for group in groups for rule in group)
    return next(filter(_GARBLED.search, names), "")[:_NAME_CHARS_MAX]


def _validate_rule(rule: Rule, resource: Resource, noun: str) -> None:
    is_key = resource is Resource.KEY
    if not is_level(rule.policy, or_list=is_key):
        levels = "read, list, write or deny" if is_key else "read, write or deny"
        raise InvalidLevelError(
            f"Invalid {noun} policy: {rule.shown(resource)}",
            f"the rule {noun} {go_quote(rule.name)} has policy = {go_quote(rule.policy)}. Write {levels}",
        )
    if rule.intentions and not is_level(rule.intentions):
        raise InvalidLevelError(
            f"Invalid {noun} intentions policy: {rule.shown(resource)}",
            f"the rule {noun} {go_quote(rule.name)} has intentions = {go_quote(rule.intentions)}."
            " Write read, write or deny",
        )


def _validate(rules: PolicyRules, syntax: Syntax) -> None:
    if rules.acl and not is_level(rules.acl):
        raise RulesError(f"Invalid acl policy: {go_quote(rules.acl)}")
    for resource in Resource:
        for suffix, found in (("", rules.exact), ("_prefix", rules.prefix)):
            # The legacy syntax has only one keyword, which means prefixes.
            noun = resource.key + ("" if syntax is Syntax.LEGACY else suffix)
            for rule in found.get(resource, ()):
                _validate_rule(rule, resource, noun)
    for noun, policy in rules.levels.items():
        if not is_level(policy):
            raise RulesError(f"Invalid {noun} policy: {go_quote(policy)}")
