"""No rule of a policy is accepted and then silently ignored."""

import pytest

from proconsul.domain.acl.authorizer import authorizer
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import RulesError, Syntax
from proconsul.domain.acl.types import MANAGEMENT_RULES
from proconsul.domain.mesh.config_entries.forms import make


@pytest.mark.parametrize(
    ("policies", "allowed"),
    [
        (['operator = "write" mesh = "deny"'], False),
        (['operator = "write"', 'mesh = "read"'], False),
        (['mesh = "write"', 'mesh = "DENY"'], False),
        (['mesh = "write"'], True),
        (['operator = "write"'], True),
        ([MANAGEMENT_RULES, 'mesh = "read"'], True),
    ],
)
def test_the_mesh_rule_wins_over_the_operator_rule(policies: list[str], allowed: bool) -> None:
    token = authorizer(map(parse_rules, policies), default_allow=False)
    assert token.writes_anything() or not allowed
    for kind in ("proxy-defaults", "ingress-gateway", "terminating-gateway"):
        assert make(kind, "global").can_write(token) is allowed


def test_a_denial_in_capitals_denies() -> None:
    texts = ['key "a" { policy = "write" }', 'key "a" { policy = "Deny" } operator = "DENY"']
    token = authorizer(map(parse_rules, texts), default_allow=True)
    assert not any(
        (token.key_read("a"), token.operator_read(), token.mesh_read(), token.peering_read())
    )


@pytest.mark.parametrize("resource", ["mesh", "peering"])
def test_an_invalid_level_is_refused(resource: str) -> None:
    with pytest.raises(RulesError, match=f"Invalid {resource} policy"):
        parse_rules(f'{resource} = "all"')


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('servce "x" { policy = "deny" }', "servce"),
        ('{"servce": {"x": {"policy": "deny"}}}', "servce"),
        ('namespace "default" { key "x" { policy = "deny" } }', "namespace"),
        ('service "x" { policy = "read" intention = "deny" }', "service.intention"),
        ('node "x" { policy = "read" intentions = "deny" }', "node.intentions"),
    ],
)
def test_unknown_keys_are_named(text: str, key: str) -> None:
    assert parse_rules(text).unknown == (key,)


def test_the_syntax_decides_which_keys_are_known() -> None:
    text = '{"mesh": "read", "service_prefix": {"": {"policy": "read", "intentions": "read"}}}'
    assert not parse_rules(text).warning
    assert parse_rules(text, Syntax.LEGACY).unknown == ("mesh", "service_prefix")


def test_the_helm_charts_rule_for_identities_is_ignored_without_a_warning() -> None:
    rule = 'identity_prefix "" {\n policy = "write"\n intentions = "write"\n}'
    assert parse_rules(f'mesh = "read"\n{rule}') == parse_rules('mesh = "read"')
