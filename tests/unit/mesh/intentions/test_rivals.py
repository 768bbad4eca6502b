"""Which of the intentions for the same call decides, if several groups cover the called datacenter."""

from copy import replace
from itertools import combinations, product

import pytest

from proconsul.domain.mesh.config_entries.intention_permissions import (
    EVERY_REQUEST,
    IntentionHTTPPermission,
    IntentionJWTProvider,
    IntentionJWTRequirement,
    IntentionPermission,
)
from proconsul.domain.mesh.config_entries.kinds import SourceIntention
from proconsul.domain.mesh.intentions import rivals
from proconsul.domain.mesh.intentions.types import Intention

READS = IntentionPermission("allow", IntentionHTTPPermission(methods=["GET"]))
NO_ADMIN = IntentionPermission("deny", IntentionHTTPPermission(path_prefix="/admin"))
RULES = (
    SourceIntention("web", "allow"),
    SourceIntention("web", "deny"),
    SourceIntention("web", permissions=[READS]),
    SourceIntention("web", permissions=[NO_ADMIN]),
)


def test_a_denial_outranks_permissions_and_these_outrank_an_allowance_in_any_order() -> None:
    for rules in product(RULES, repeat=3):
        scoped = [replace(rule, destination_group=f"g{at}") for at, rule in enumerate(rules)]
        (decided,) = rivals.without_rivals(scoped, rivals.key_of_source)
        given = [permission for rule in rules for permission in rule.permissions or ()]
        permissions = [NO_ADMIN] * given.count(NO_ADMIN) + [READS] * given.count(READS)
        if RULES[1] in rules:
            expected = ("deny", None)
        else:
            expected = ("", permissions) if permissions else ("allow", None)
        assert (decided.action, decided.permissions) == expected, rules


def test_callers_of_the_same_name_in_different_places_are_no_rivals() -> None:
    places = ({}, {"source_peer": "a"}, {"source_peer": "b"}, {"source_datacenter": "a"})
    rows = [Intention(source_name="web", destination_name="db", **place) for place in places]
    for pair in combinations(rows, 2):
        assert list(rivals.without_rivals(pair, rivals.key_of_intention)) == list(pair)


@pytest.mark.parametrize(
    ("permissions", "has_jwt", "expected"),
    [
        (None, False, True),
        ([EVERY_REQUEST], True, True),
        ([EVERY_REQUEST], False, False),
        ([READS], True, False),
        ([READS], False, False),
    ],
)
def test_only_the_jwt_of_its_entry_may_restrict_a_plain_allowance(
    permissions: list[IntentionPermission] | None, has_jwt: bool, expected: bool
) -> None:
    jwt = IntentionJWTRequirement([IntentionJWTProvider("okta")]) if has_jwt else None
    rule = Intention(action="allow", permissions=permissions, jwt=jwt)
    assert rivals.allows_all(rule) == expected
