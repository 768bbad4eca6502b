"""Only an intention that names an identity of people admits it (docs/design/certificates.md)."""

import json
from itertools import product
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.client import models
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.federation.branch_rows import reported_by
from proconsul.domain.federation.branch_views import view_for
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.golang.json import to_json
from proconsul.domain.mesh.ca import spiffe
from proconsul.domain.mesh.ca.anchors import person_tag
from proconsul.domain.mesh.ca.personal_identities import PersonalIdentities
from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Enforcer,
    Reason,
    allowed_destinations,
    decide,
)
from proconsul.domain.mesh.call.personal_denials import with_personal_denials
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches, Intention
from proconsul.interfaces.http.intentions import view
from proconsul.mesh.builtin_proxy.inbound import InboundListener
from proconsul.mesh.connect import AgentConnect
from proconsul.mesh.envoy import rbac
from proconsul.telemetry.metrics import Metrics
from tests.support import intention_model as model
from tests.support.access import envoy_access, policy_of
from tests.support.server_support import identity
from tests.support.simulation import envoy_rules
from tests.unit.mesh.intentions.test_branch_sources import uri_of

DB = CalledSide("db", "dc1", Enforcer.ENVOY_HTTP)
TILL = Caller("till", "dc1", peer="")
"""The personal identity of these tests. The keys of their rules are destination, datacenter and source."""


def rows_of(rules: model.Rules) -> list[Intention]:
    return model.ranked(model.entries_of(rules))


@pytest.mark.parametrize(
    ("rules", "default_allows", "access"),
    [
        ({}, True, CallAccess.DENIED),
        ({("db", "", "*"): "allow"}, False, CallAccess.DENIED),
        ({("*", "", "*"): "allow"}, False, CallAccess.DENIED),
        ({("db", "dc1", "*"): "allow"}, False, CallAccess.DENIED),
        ({("db", "", "*"): model.READS}, True, CallAccess.DENIED),
        ({("db", "", "*"): "allow", ("db", "dc2", "till"): "allow"}, False, CallAccess.DENIED),
        ({("db", "", "*"): "allow", ("*", "", "till"): "deny"}, False, CallAccess.DENIED),
        ({("db", "", "*"): "allow", ("*", "dc1", "till"): "allow"}, False, CallAccess.ALLOWED),
        ({("db", "", "*"): "deny", ("db", "", "till"): "allow"}, False, CallAccess.ALLOWED),
        ({("db", "", "*"): "deny", ("*", "", "till"): "allow"}, True, CallAccess.DENIED),
        ({("db", "", "*"): model.READS, ("*", "", "till"): "allow"}, False, CallAccess.DEPENDS),
        ({("db", "", "till"): model.READS}, True, CallAccess.DEPENDS),
    ],
)
def test_an_allowance_must_name_her_and_a_restriction_need_not(
    rules: model.Rules, default_allows: bool, access: CallAccess
) -> None:
    policy = policy_of(rows_of(rules), default_allows=default_allows, personal=["till"])
    assert decide(TILL, DB, policy).access is access
    assert ("db" in allowed_destinations(TILL, ["db"], policy)) == (access is not CallAccess.DENIED)


def test_her_name_with_capitals_is_denied_too_but_a_peers_service_of_that_name_is_not() -> None:
    policy = policy_of([], default_allows=True, personal=["till"])
    assert decide(Caller("Till", "dc1", peer=""), DB, policy).reason is Reason.UNNAMED_PERSON
    assert decide(Caller("till", "", peer="acme"), DB, policy).is_allowed


@pytest.mark.parametrize(("here", "default"), [("dc1", True), ("shop1", False)])
def test_envoy_follows_the_model_and_she_never_gains_access(here: str, default: bool) -> None:
    callee = CalledSide("db", here, Enforcer.ENVOY_TCP)
    facts: dict[str, Any] = {"default_allows": default, "branches": model.BRANCHES}
    for rules in map(model.random_rules, map(Random, range(30))):
        rows = rows_of(rules)
        policy = policy_of(rows, personal=["till"], **facts)
        older = policy_of(with_personal_denials(rows, ["till"], default_allows=default), **facts)
        access = envoy_access(rows, here=here, personal=["till"], **facts)
        is_named = any(key[2] == "till" and rules[key] == "allow" for key in rules)
        for origin in model.DATACENTERS:
            own = rbac.rules(access.branches.get(origin, access).without_permissions())
            for name in "till", "Till", "web":
                is_allowed = decide(Caller(name, origin, ""), callee, policy).is_allowed
                assert envoy_rules.allows(own, uri_of(origin, name)) == is_allowed, (
                    rules,
                    origin,
                    name,
                )
            till = Caller("till", origin, "")
            if decide(till, callee, policy).is_allowed:
                assert is_named
                assert model.allows(rules, origin, "till", default=default, here=here), rules
            elif ("*", "", "till") not in rules:  # With this one, she may call all services anyway.
                assert not decide(till, callee, older).is_allowed, (rules, origin)


@pytest.mark.parametrize("default", [True, False])
def test_an_older_agent_keeps_what_she_is_allowed_by_name(default: bool) -> None:
    for destination, site in product(("db", "*"), ("", "dc1")):
        rows = rows_of({("*", "", "*"): "allow", (destination, site, "till"): "allow"})
        older = with_personal_denials(rows, ["till"], default_allows=default)
        assert decide(TILL, DB, policy_of(older, default_allows=default)).is_allowed


async def built_in_proxy(
    rules: model.Rules, *, personal: str = "", in_branch: bool = False, has_anchors: bool = True
) -> Any:
    """Returns the function that says whether the proxy of db in dc1 admits a caller."""
    agent = Mock(execute=AsyncMock(return_value=Mock(reason="Default", authorized=False)))
    certificates = Mock(datacenter="dc1", trust_domain="t.consul", ready=AsyncMock())
    proxy = InboundListener("db", agent, certificates, Metrics())
    await proxy.take_intentions(
        {
            "db": [
                models.Intention.from_raw(json.loads(to_json(view(row)))) for row in rows_of(rules)
            ]
        }
    )
    anchors = {"InBranch": in_branch, "PersonalIdentities": [person_tag(personal)]}
    proxy.expect_anchors()
    if has_anchors:
        await proxy.take_anchors(models.TrustAnchorBundle.from_raw(anchors))
    return lambda origin, name: proxy._allows(
        spiffe.SpiffeServiceId("t.consul", "default", origin, name)
    )


async def test_the_built_in_proxy_and_a_native_service_refuse_her() -> None:
    rules = {("db", "", "*"): "allow"}
    admits = await built_in_proxy(rules, personal="till")
    assert (admits("dc1", "till"), admits("dc1", "web")) == (False, True)

    found = IndexedIntentionMatches(matches=[rows_of(rules)], personal_identities=("till",))
    cache: Any = SimpleNamespace(get=AsyncMock(return_value=(found, None)))
    connect = AgentConnect(identity("n"), cache, Mock(), AsyncMock(return_value=AllowAll()), Mock())
    assert (await connect.authorize("db", uri_of("dc1", "web"), ""))[0]
    is_allowed, reason, _ = await connect.authorize("db", uri_of("dc1", "till"), "")
    assert not is_allowed
    assert "identity of people" in reason


async def test_the_built_in_proxy_admits_only_named_callers_until_it_has_the_anchors() -> None:
    rules = {("db", "", "*"): "allow", ("db", "", "web"): "allow"}
    admits = await built_in_proxy(rules, has_anchors=False)
    assert (admits("dc1", "till"), admits("dc1", "web")) == (False, True)


async def test_the_built_in_proxy_tells_the_sites_of_callers_apart() -> None:
    rules = {("db", "dc2", "web"): "allow", ("db", model.GROUP, "till"): "allow"}
    admits = await built_in_proxy(rules)
    assert admits("dc2", "web")
    assert not admits("dc1", "web")
    assert not admits("dc1", "till")
    assert (await built_in_proxy(rules, in_branch=True))("dc1", "till")


def test_no_older_copy_undoes_a_restriction_or_its_release() -> None:
    restricted = PersonalIdentities().switched(["till"], is_personal=True)
    released = restricted.switched(["till"], is_personal=False)
    again = released.switched(["till"], is_personal=True)
    for old, new in (PersonalIdentities(), restricted), (restricted, released), (released, again):
        stored = Membership.decode(Membership.of(new).encode())
        assert stored.merged(Membership.of(old)).personal == new
        assert Membership.of(old).merged(stored).personal == new
    assert (restricted.names, released.names, again.names) == (("till",), (), ("till",))


def test_a_branch_cannot_release_an_identity() -> None:
    restricted = PersonalIdentities().switched(["till"], is_personal=True)
    record = Membership.of(Roles().with_branch("shop1"), restricted)
    released = Membership.of(restricted.switched(["till"], is_personal=False))
    assert not list(reported_by(record, "shop1", released, is_primary=True))
    assert view_for(record, "shop1").personal == PersonalIdentities()


async def test_the_built_in_proxy_obeys_what_consul_returns_for_another_spelling() -> None:
    admits = await built_in_proxy({("DB", "", "web"): model.READS, ("*", "", "*"): "allow"})
    assert (admits("dc1", "web"), admits("dc1", "till")) == (False, True)
