"""An intention that restricts a source denies its other spellings, wherever it is enforced."""

import random
from itertools import product

import pytest

from proconsul.domain.mesh.ca.spiffe import SpiffeServiceId
from proconsul.domain.mesh.call._grants import grant_of
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import EVERY_REQUEST
from proconsul.mesh.envoy.rbac import allowed_identities, rules
from tests.support.access import deciding, envoy_access
from tests.support.simulation.envoy_rules import allows, matches

NAMES = ("ab", "Ab", "AB", "a", "Abc", "aé", "Aé", "aÉ")


def intention(source: str, to: str, action: str) -> ixn.Intention:
    """The action `http` stands for permissions."""
    fields = {"permissions": [EVERY_REQUEST]} if action == "http" else {"action": action}
    return ixn.completed(ixn.Intention(source_name=source, destination_name=to, **fields))


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("web db deny", "deny"),
        ("WEB * deny", "deny"),
        ("web db http, * db allow", "deny"),
        ("web db deny, Web * allow", "deny"),
        ("web db allow", None),
        ("web db allow, * db deny", "deny"),
        ("web * deny, Web db allow", "allow"),
        ("WEB db deny, Web db allow", "allow"),
    ],
)
def test_precedence_holds_across_spellings(written: str, expected: str | None) -> None:
    rows = sorted((intention(*text.split()) for text in written.split(",")), key=ixn.rank)
    found = deciding(rows, "Web")
    assert (found and found.action) == expected


@pytest.mark.parametrize("default", [False, True])
def test_envoy_agrees_with_the_check_and_no_spelling_gains_access(default: bool) -> None:
    rng = random.Random(1)
    sides = list(product((*NAMES, "*"), ("db", "*")))
    for _ in range(300):
        drawn = (
            intention(*pair, rng.choice(("allow", "deny", "http"))) for pair in rng.sample(sides, 5)
        )
        rows = sorted(drawn, key=ixn.rank)
        access = envoy_access(rows, default_allows=default)
        requests = rules(access)
        connections = rules(access.without_permissions())
        identities = allowed_identities(access)
        for name in NAMES:
            found = deciding(rows, name)
            grant = grant_of(found, default_allows=default, providers=None) if found else default
            exact = next((row for row in rows if row.source_name in (name, "*")), None)
            assert found is exact or (found and grant is False)
            uri = SpiffeServiceId("x.consul", "default", "dc1", name).uri
            assert allows(requests, uri) == bool(grant)
            assert allows(connections, uri) == (grant is True)
            assert any(matches(matcher, uri) for matcher in identities) == (grant is True)
