"""Which differences between a snapshot and the present state count as access, and that `keep` leaves none."""

from copy import replace
from functools import partial
from itertools import combinations, product
from typing import Any

import pytest

from proconsul.domain.acl import types as t
from proconsul.domain.base import raw_time
from proconsul.domain.enrolment.machines import DNS, POLICY_RULES
from proconsul.domain.enrolment.namesakes import Choices
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedToken, Revocation, Revoked
from proconsul.domain.federation.token_ledger import TokenLedger, token_hash
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.acme_certificate import (
    AcmeCertificateConfigEntry,
    AcmeIssuance,
)
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionJWTProvider,
    IntentionJWTRequirement,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions.types import Intention, completed
from proconsul.domain.operator.restore import ADDED, CHANGED, REMOVED, RestoreDifference
from proconsul.domain.queries.types import PreparedQuery, QueryTemplateOptions, ServiceQuery
from proconsul.server.operator.access_differences import AccessComparison
from proconsul.state import config_entries
from proconsul.state.access import copy_access, keep_access
from proconsul.state.acl import BOOTSTRAP
from proconsul.state.fsm import Fsm
from proconsul.state.store import Store
from proconsul.state.table import TABLES
from proconsul.state.transaction import Transaction
from proconsul.util.steps import run_to_completion

NOW_NS = 10**18
ID = "aaaaaaaa-0000-4000-8000-00000000000{}".format
POLICY = t.ACLPolicy(ID(1), "no-payroll", rules='key_prefix "payroll" { policy = "deny" }')
ROLE = t.ACLRole(ID(2), "staff", policies=[t.ACLLink(ID(1))])
TOKEN = t.ACLToken(ID(3), ID(4), policies=[t.ACLLink(ID(1), "no-payroll")])
LOGIN = t.ACLToken(ID(5), ID(6), auth_method="ci", policies=[t.ACLLink(ID(1))])
WIDER_LOGIN = replace(LOGIN, service_identities=[t.ACLServiceIdentity("web")])
METHOD = t.ACLAuthMethod("ci", "jwt", config={"BoundAudiences": ["us"]})
RULE = t.ACLBindingRule(ID(7), auth_method="ci", bind_type="role", bind_name="staff")
SERVICE_RULE = replace(RULE, bind_type="service")
QUERY = PreparedQuery(ID(8), "db", token=ID(4), service=ServiceQuery("db"))
ROW = completed(Intention(ID(9), source_name="web", destination_name="db", action="allow"))
DEFAULTS = c.ServiceConfigEntry(name="db", protocol="http")


def sources(**fields: Any) -> c.ConfigEntry:
    source = c.SourceIntention("web", **fields)
    return c.ServiceIntentionsConfigEntry(name="db", sources=[source]).normalize()


ALLOW = sources(action="allow")
DENY = sources(action="deny")
SOME = sources(permissions=[IntentionPermission(action="allow")])
SIGNED_IN = replace(DENY, jwt=IntentionJWTRequirement([IntentionJWTProvider("okta")]))
SHARED = Choices(frozenset({"dc1"})).entry("db", {"dc1"})


def state(rows: list[Any]) -> Store:
    """Returns these rows as they are after a snapshot was saved and read."""

    def write(tx: Transaction) -> None:
        for row in rows:
            if row == BOOTSTRAP:
                tx.bump(BOOTSTRAP)
            elif isinstance(row, c.ConfigEntry):
                config_entries.replace_unchecked(tx, row.KIND, row.name, row)
            else:
                next(table for table in TABLES.values() if table.type is type(row)).put(tx, row)

    store = Store()
    store.write(5 + len(rows), write)
    return store


def reloaded(store: Store) -> Store:
    source = Fsm()
    source.store.replace_all(store.tables)
    fsm = Fsm()
    fsm.restore(source.snapshot())
    return fsm.store


def differences(present: Store, saved: Store, **changes: Any) -> tuple[RestoreDifference, ...]:
    comparison = AccessComparison(
        copy_access(present.tables), saved.tables, TokenLedger(Membership()), NOW_NS, False
    )
    return run_to_completion(replace(comparison, **changes).differences())


def verdicts(present: Store, saved: Store, **changes: Any) -> list[bool]:
    return [row.gives_access for row in differences(present, saved, **changes)]


CASES: dict[str, tuple[list[Any], list[Any], list[bool]]] = {
    "nothing changed": ([POLICY, ROLE, TOKEN, METHOD, RULE, QUERY, SOME, DEFAULTS],) * 2 + ([],),
    "a token was deleted": ([TOKEN], [], [True]),
    "a token has expired": ([replace(TOKEN, raw_expiration_time=raw_time(NOW_NS - 1))], [], []),
    "a token was created": ([], [TOKEN], [False]),
    "a token lost a policy": ([TOKEN], [replace(TOKEN, policies=None)], [True]),
    "a token got a policy that may deny": ([replace(TOKEN, policies=None)], [TOKEN], [True]),
    "a token got a description": ([TOKEN], [replace(TOKEN, description="x")], [False]),
    "a link has another name": ([TOKEN], [replace(TOKEN, policies=[t.ACLLink(ID(1))])], []),
    "a login has ended": ([LOGIN], [], []),
    "a login has begun": ([], [LOGIN], []),
    "a policy was deleted": ([POLICY], [], [True]),
    "a policy was edited": ([POLICY], [replace(POLICY, rules="")], [True]),
    "a policy was replaced by a namesake": ([POLICY], [replace(POLICY, id=ID(0))], [True, False]),
    "a new policy is all that a login has": ([], [POLICY, LOGIN], [False]),
    "a new policy restricts a login": ([], [POLICY, WIDER_LOGIN], [True]),
    "a role was deleted": ([ROLE], [], [True]),
    "an auth method was edited": ([METHOD], [replace(METHOD, config={})], [True]),
    "an auth method was created": ([], [METHOD, RULE], [False, False]),
    "a binding rule was deleted": ([METHOD, RULE], [METHOD], [True]),
    "a binding rule may restrict": ([METHOD], [METHOD, RULE], [True]),
    "a new binding rule only grants": ([METHOD], [METHOD, SERVICE_RULE], [False]),
    "a granting binding rule was deleted": ([METHOD, SERVICE_RULE], [METHOD], [True]),
    "the ACLs were bootstrapped": ([], [BOOTSTRAP], [True]),
    "a query with a token was deleted": ([QUERY], [], [True]),
    "a query without a token was deleted": ([replace(QUERY, token="")], [], []),
    "a query got a token": ([replace(QUERY, token="")], [QUERY], []),
    "a query was renamed": ([QUERY], [replace(QUERY, name="other")], [True]),
    "a query finds another service": ([QUERY], [replace(QUERY, service=ServiceQuery("x"))], [True]),
    "a query is no template any more": (
        [replace(QUERY, template=QueryTemplateOptions("name_prefix_match"))],
        [QUERY],
        [True],
    ),
    "an allowing row was deleted": ([ROW], [], [True]),
    "an allowing source was deleted": ([ALLOW], [], [True]),
    "a row became a source": ([ROW], [ALLOW], []),
    "a source was allowed": ([], [ALLOW], [False]),
    "a source was denied": ([], [DENY], [True]),
    "a denial was deleted": ([DENY], [], [False]),
    "a source was narrowed": ([ALLOW], [SOME], [True]),
    "a source was widened": ([SOME], [ALLOW], [False]),
    "a narrow source may hide a wildcard": ([], [SOME], [True]),
    "a branch's source was deleted": (
        [sources(action="allow", datacenter="shop")],
        [ALLOW],
        [True, False],
    ),
    "a peer's source was deleted": ([sources(action="allow", peer="p")], [ALLOW], [True, False]),
    "a JWT became required": ([DENY], [SIGNED_IN], [True, False]),
    "a JWT is no longer required": ([SIGNED_IN], [DENY], [True, False]),
    "the leader has deleted a choice of failover": ([SHARED], [], []),
    "a choice of failover was changed": ([SHARED], [replace(SHARED, datacenters=["dc2"])], [True]),
    "an operator's failover was deleted": ([replace(SHARED, meta=None)], [], [True]),
    "an entry was deleted": ([DEFAULTS], [], [True]),
    "an entry was created": ([], [DEFAULTS], [True]),
}


@pytest.mark.parametrize(("saved", "present", "expected"), CASES.values(), ids=CASES)
def test_a_difference_is_access_unless_it_certainly_grants_nothing(
    saved: list[Any], present: list[Any], expected: list[bool]
) -> None:
    assert verdicts(state(present), reloaded(state(saved))) == expected


def test_keeping_the_present_access_leaves_no_difference() -> None:
    for name, (saved, present, _) in CASES.items():
        now = state(present)
        restored = reloaded(state(saved))
        restored.write(99, partial(keep_access, copy_access(now.tables)))
        assert verdicts(now, reloaded(restored)) == [], name
        assert restored.tables.config_entries == now.tables.config_entries, name


LINKS = [t.ACLLink(ID(0))]
IDENTITIES = {
    "service_identities": [t.ACLServiceIdentity("api")],
    "node_identities": [t.ACLNodeIdentity("n1", "dc1")],
    "templated_policies": [t.ACLTemplatedPolicy("builtin/dns")],
}
DESCRIBED = {"description": "other"}
EDITS: dict[str, tuple[Any, dict[str, Any], dict[str, Any]]] = {
    "token": (
        TOKEN,
        {"policies": LINKS, "roles": LINKS, "local": True, "accessor_id": ID(0), **IDENTITIES},
        DESCRIBED,
    ),
    "policy": (POLICY, {"name": "other", "rules": "", "datacenters": ["dc2"]}, DESCRIBED),
    "role": (ROLE, {"name": "other", "policies": LINKS, **IDENTITIES}, DESCRIBED),
    "auth method": (
        METHOD,
        {"type": "oidc", "max_token_ttl_ns": 10**11, "token_locality": "global", "config": {}},
        {**DESCRIBED, "display_name": "Other"},
    ),
    "binding rule": (
        RULE,
        {"auth_method": "other", "selector": "a == b", "bind_type": "policy", "bind_name": "other"},
        DESCRIBED,
    ),
    "intention": (ROW, {"action": "deny"}, DESCRIBED),
    "source": (ALLOW.sources[0], {"action": "deny"}, DESCRIBED),
    "config entry": (DEFAULTS, {"protocol": "tcp", "meta": {"owner": "other"}}, {}),
}
"""For each kind: a saved row, the edits since then that bear on access, and those that do not."""


def subsets(edits: dict[str, Any]) -> list[dict[str, Any]]:
    sizes = range(len(edits) + 1)
    return [dict(chosen) for size in sizes for chosen in combinations(edits.items(), size)]


def with_row(row: Any) -> Store:
    is_source = isinstance(row, c.SourceIntention)
    return state([replace(ALLOW, sources=[row]) if is_source else row])


@pytest.mark.parametrize("kind", EDITS)
def test_an_edit_that_bears_on_access_is_reported_whatever_else_has_changed(kind: str) -> None:
    row, relevant, harmless = EDITS[kind]
    saved = with_row(row)
    for access, other in product(subsets(relevant), subsets(harmless)):
        expected = [True] if access else [False] if other else []
        present = with_row(replace(row, **access, **other))
        assert verdicts(present, saved) == expected, [*access, *other]


@pytest.mark.parametrize("row", [POLICY, ROLE], ids=["policy", "role"])
def test_a_removal_is_access_if_a_login_that_stays_has_permissions_from_elsewhere(row: Any) -> None:
    own, other = ("policies", "roles") if row is POLICY else ("roles", "policies")
    linking = t.ACLToken(ID(5), ID(6), **{own: [t.ACLLink(row.id)]})
    further = [{}, {other: LINKS}, *({name: value} for name, value in IDENTITIES.items())]
    for fields, method, is_expired, allows in product(further, ("", "ci"), *[(False, True)] * 2):
        expiry = raw_time(NOW_NS + (-1 if is_expired else 1))
        token = replace(linking, auth_method=method, raw_expiration_time=expiry, **fields)
        found = verdicts(state([row, token]), state([]), allows_by_default=allows)
        stays = bool(method) and not is_expired
        assert any(found) == (stays and (allows or bool(fields))), (token, allows)


@pytest.mark.parametrize(
    ("row", "may_restrict"),
    [
        (POLICY, True),
        (replace(POLICY, rules=POLICY_RULES[DNS]), False),
        (ROLE, True),
        (replace(ROLE, policies=None), False),
    ],
)
def test_a_removal_in_a_primary_is_access_if_it_may_restrict_a_token_of_another_site(
    row: Any, may_restrict: bool
) -> None:
    assert verdicts(state([row]), state([]), has_secondaries=True) == [may_restrict]


def test_a_token_that_the_servers_would_create_again_is_listed_only_if_it_differs() -> None:
    listed = ListedToken(token_hash(TOKEN.secret_id), "e1", "dc1", 0, "n1", DNS, TOKEN.accessor_id)
    ledger = TokenLedger(Membership.of(listed), "dc1")
    assert verdicts(state([]), state([TOKEN]), ledger=ledger) == []
    assert verdicts(state([replace(TOKEN, policies=None)]), state([TOKEN]), ledger=ledger) == [True]


def test_a_revoked_token_is_not_listed() -> None:
    listed = ListedToken(token_hash(TOKEN.secret_id), "e1", "dc1", 0, "n1", DNS, TOKEN.accessor_id)
    ledger = TokenLedger(Membership.of(listed, Revocation(Revoked.TOKEN, listed.id)), "dc1")
    assert verdicts(state([]), state([TOKEN]), ledger=ledger) == []


@pytest.mark.parametrize(
    ("saved", "present", "change"),
    [
        ([POLICY], [], ADDED),
        ([], [POLICY], REMOVED),
        ([POLICY], [replace(POLICY, rules="")], CHANGED),
        ([QUERY], [], ADDED),
        ([QUERY], [replace(QUERY, token="")], CHANGED),
    ],
)
def test_a_difference_says_what_the_restore_does_to_the_row(
    saved: list[Any], present: list[Any], change: str
) -> None:
    assert [row.change for row in differences(state(present), state(saved))] == [change]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"issuance": None}, []),
        ({"issuance": AcmeIssuance("present")}, []),
        ({"issuance": AcmeIssuance("replaced")}, [True]),
        ({"issuance": None, "hostnames": ["old.example.com"]}, [True]),
    ],
)
def test_the_progress_of_a_certificate_is_no_access_but_another_account_is(
    changes: dict[str, Any], expected: list[bool]
) -> None:
    issuance = AcmeIssuance("present", attempts=1, last_error="no such host")
    now = AcmeCertificateConfigEntry(name="shop", hostnames=["shop.example.com"], issuance=issuance)
    assert verdicts(state([now]), state([replace(now, **changes)])) == expected
