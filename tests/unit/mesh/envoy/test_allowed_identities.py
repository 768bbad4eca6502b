"""The identities that may complete a handshake with a TCP service."""

import re

import pytest
from hypothesis import given, strategies

from proconsul.domain.mesh.ca.spiffe import AgentId, SpiffeServiceId
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions.types import Intention, completed
from proconsul.mesh.envoy import rbac
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.rbac import allowed_identities
from tests.support.access import envoy_access

NAMES = strategies.text("ab-.+]é", min_size=1, max_size=4)


@given(strategies.sets(NAMES, max_size=30), NAMES)
def test_all_services_but_the_denied_ones_fit(denied: set[str], other: str) -> None:
    matchers = allowed_identities(ServiceAccess(dict.fromkeys(denied, False), others=True))

    def fits(uri: str) -> bool:
        return any(re.fullmatch(matcher.safe_regex.regex, uri) for matcher in matchers)

    for name in {
        other,
        *denied,
        *(name[:2] for name in denied),
        *(name + other for name in denied),
    }:
        assert fits(SpiffeServiceId("x.consul", "default", "dc1", name).uri) == (name not in denied)
    assert not fits(AgentId("x.consul", "dc1", other).uri)


def test_a_service_that_allows_nobody_has_a_matcher_because_none_would_allow_all() -> None:
    (matcher,) = allowed_identities(ServiceAccess({}, others=False))
    assert not any(re.search(matcher.safe_regex.regex, name) for name in ("", "nobody", "\n"))


@pytest.mark.parametrize(
    ("caller", "is_admitted"), [("web", False), ("WEB", False), ("API", True), ("db", True)]
)
def test_a_denial_covers_the_other_spellings_of_its_caller(caller: str, is_admitted: bool) -> None:
    assert ServiceAccess({"web": False, "api": True}, others=True).admits(caller) == is_admitted


@pytest.mark.parametrize("http", [None, IntentionHTTPPermission(path_prefix="/admin")])
def test_the_permissions_of_a_peer_can_depend_on_paths(
    http: IntentionHTTPPermission | None,
) -> None:
    of_peer = ServiceAccess({"web": (IntentionPermission("allow", http),)}, others=False)
    assert ServiceAccess({}, others=False, peers={"bank": of_peer}).depends_on_paths == bool(http)


@pytest.mark.parametrize("actions", [("deny", "deny"), ("allow", "allow")])
def test_permissions_never_become_an_empty_list_of_rules_which_envoy_refuses(
    actions: tuple[str, ...],
) -> None:
    found = list(
        rbac._allowances(
            [(action, rbac._matches(IntentionPermission(action))) for action in actions]
        )
    )
    assert [[rule.any for rule in row.and_rules.rules] for row in found] == [
        [True]
    ] * actions.count("allow")


def test_a_caller_is_admitted_only_if_some_rule_allows_it() -> None:
    closed = ServiceAccess({}, others=False)
    assert not closed.admits("web")
    assert not closed.admits_anybody
    assert ServiceAccess(
        {}, others=False, datacenters={"dc2": ServiceAccess({}, others=True)}
    ).admits_anybody


@pytest.mark.parametrize(("action", "default_allows"), [("allow", True), ("deny", False)])
def test_an_intention_that_repeats_the_default_is_no_exception(
    action: str, default_allows: bool
) -> None:
    intention = completed(Intention(source_name="web", destination_name="db", action=action))
    assert envoy_access([intention], default_allows=default_allows).sources == {}


def test_branches_and_named_datacenters_each_get_their_own_access() -> None:
    denial = completed(
        Intention(source_name="web", source_datacenter="dc2", destination_name="db", action="deny")
    )
    assert not envoy_access([denial], default_allows=True).datacenters["dc2"].admits("web")
    assert (
        not envoy_access([], branches=["shop"], default_allows=True).branches["shop"].admits_anybody
    )
