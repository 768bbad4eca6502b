"""A trial names the rule that decides, and the policies from which it comes."""

import pytest

from proconsul.domain.acl.effective import effective_permissions
from proconsul.domain.acl.enforce import ACLAuthorizationRequest
from proconsul.domain.acl.types import ACLPolicy

POLICIES = [
    ACLPolicy(name="app", rules='key_prefix "a" { policy = "write" }\noperator = "write"'),
    ACLPolicy(name="guard", rules='key_prefix "a/b" { policy = "read" }\noperator = "deny"'),
    ACLPolicy(
        name="web", rules='key "a/b" { policy = "write" }\nservice "web" { policy = "write" }'
    ),
]


@pytest.mark.parametrize(
    ("tried", "allow", "policies"),
    [
        ("key:a/x:write", True, ["app"]),
        ("key:a/b/c:write", False, ["guard"]),
        ("key:a/b:write", True, ["web"]),
        ("key:a:write-prefix", False, None),
        ("operator::read", False, ["app", "guard"]),
        ("intention:web:write", False, ["web"]),
        ("node:n1:read", False, None),
    ],
)
def test_the_most_specific_rule_decides(
    tried: str, allow: bool, policies: list[str] | None
) -> None:
    request = ACLAuthorizationRequest(*tried.split(":"))
    _, trial = effective_permissions(POLICIES, request, default_allow=False)
    assert trial is not None
    assert (trial.allow, trial.rule and trial.rule.policies) == (allow, policies)
