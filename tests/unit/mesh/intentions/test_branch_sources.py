"""Intentions that name a datacenter or all branches, in every reader (docs/design/branches.md)."""

import json
from itertools import product
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.compat.releases import CONSUL_1_16, THIS_BUILD, Release
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.call.access import admits_branch
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import as_rows, for_consul, without_datacenters
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.connect import AgentConnect
from proconsul.mesh.envoy import rbac
from proconsul.rpc import methods
from proconsul.server.grpc.messages import encode_update
from proconsul.server.streaming.topics import Subject, Topic
from tests.support import intention_model as model
from tests.support.access import deciding, envoy_access
from tests.support.http_requests import make, send_request
from tests.support.server_support import identity
from tests.support.simulation import envoy_rules
from tests.unit.mesh.intentions.test_intention_entries import KIND, Server, entry
from tests.unit.mesh.intentions.test_peer_sources import match

TILL = {"Name": "till", "Datacenter": "shop1", "Action": "allow"}
CALLERS = list(product(model.DATACENTERS, model.SERVICES))
CASES = [model.random_rules(Random(seed)) for seed in range(60)]


def primary_beside(secondary: Release) -> Server:
    server = Server()
    server.run_beside(secondary, "dc2")
    return server


def matches_of(rules: model.Rules) -> ixn.IndexedIntentionMatches:
    return ixn.IndexedIntentionMatches(
        matches=[model.ranked(model.entries_of(rules))], branches=model.BRANCHES
    )


def uri_of(datacenter: str, service: str) -> str:
    return f"spiffe://t.consul/ns/default/dc/{datacenter}/svc/{service}"


@pytest.mark.parametrize(("here", "default"), [("dc1", True), ("shop1", False)])
def test_the_rules_and_the_handshake_admit_what_the_model_does(here: str, default: bool) -> None:
    for rules in CASES:
        rows = model.ranked(model.entries_of(rules))
        access = envoy_access(rows, here=here, branches=model.BRANCHES, default_allows=default)
        for datacenter in model.DATACENTERS:
            own = access.branches.get(datacenter, access).without_permissions()
            policies = rbac.rules(own)
            identities = rbac.allowed_identities(own)
            for service in model.SERVICES:
                uri = uri_of(datacenter, service)
                expected = model.allows(rules, datacenter, service, default=default, here=here)
                assert envoy_rules.allows(policies, uri) == expected, (rules, uri)
                assert any(envoy_rules.matches(each, uri) for each in identities) == expected


def test_a_branch_is_admitted_exactly_if_one_of_its_services_may_send_a_request() -> None:
    for rules, branch in product(CASES, model.BRANCHES):
        calls = (
            model.allows(rules, branch, name, default=True, path="/public")
            for name in model.SERVICES
        )
        assert admits_branch(model.ranked(model.entries_of(rules)), branch) == any(calls), rules


def test_no_view_for_an_older_reader_allows_a_further_call() -> None:
    for rules in CASES:
        entries = model.entries_of(rules)
        for view in (
            without_datacenters(model.ranked(entries), model.BRANCHES),
            model.ranked(list(map(for_consul, entries))),
            sorted(as_rows([], entries), key=ixn.rank),
        ):
            assert not any(row.source_datacenter for row in view)
            for datacenter, service, default in product(
                ("dc1", "dc2", "dc22"), model.SERVICES, (True, False)
            ):
                row = deciding(view, service)
                if row.allows_everything if row else default:
                    assert model.allows(rules, datacenter, service, default=default), rules


def test_only_readers_that_ask_for_it_get_an_allowance_for_a_datacenter() -> None:
    server = primary_beside(THIS_BUILD)
    server.write(entry(TILL, {"Name": "web", "Action": "allow"}))
    stored = server.store.intentions.entry("db")
    assert "till" in str(match(server, "destination", "db", with_datacenters=True))
    for response in (
        match(server, "destination", "db", with_peers=True),
        match(server, "destination", "db", exact=None),
        server.handle(methods.INTENTION_LIST, DCSpecificRequest(legacy=False)),
        server.handle(methods.CONFIG_ENTRY_LIST_ALL, DCSpecificRequest(kinds=[KIND])),
        encode_update(Subject(Topic.CONFIG_ENTRIES, kind=KIND), stored, is_delete=False),
    ):
        assert "web" in str(response)
        assert "till" not in str(response)


def test_the_source_stays_beside_an_ordinary_intention_and_survives_a_snapshot() -> None:
    server = primary_beside(THIS_BUILD)
    server.write(entry(TILL | {"Name": "web"}))
    created = server.allow()
    assert len(match(server, "destination", "db", with_datacenters=True).matches[0]) == 2
    server.delete(created)
    restored = primary_beside(THIS_BUILD)
    restored.fsm.restore(server.fsm.snapshot())
    assert admits_branch(restored.store.intentions.to("db").all, "shop1")
    assert not restored.listed()


def test_the_source_is_refused_while_a_datacenter_runs_consul() -> None:
    with pytest.raises(DomainError, match="replace the server s2 with proconsul"):
        primary_beside(CONSUL_1_16).write(entry(TILL))


def test_a_client_that_drops_the_datacenter_cannot_write_the_source_back() -> None:
    server = primary_beside(THIS_BUILD)
    server.write(entry(TILL))
    (source,) = json_view(server.store.intentions.entry("db"))["Sources"]
    server.write(entry(source))
    del source["Datacenter"]
    with pytest.raises(DomainError, match="may have dropped it"):
        server.write(entry(source))


@pytest.mark.parametrize(
    ("sources", "text"),
    [
        ([TILL | {"Datacenter": "shop*"}], "one datacenter"),
        ([TILL | {"Peer": "acme"}], "both a Peer and a Datacenter"),
        ([TILL, TILL | {"Datacenter": "SHOP1"}], "more than once"),
    ],
)
def test_a_bad_source_is_refused(sources: list[Any], text: str) -> None:
    with pytest.raises(DomainError, match=text):
        primary_beside(THIS_BUILD).write(entry(*sources))


async def test_a_check_by_http_agrees_with_the_model() -> None:
    api, agent = make()
    default = api.config.acl.allows_calls_by_default
    for rules in CASES[:10]:
        agent.responses[methods.INTENTION_MATCH] = matches_of(rules)
        for (datacenter, service), here in product(CALLERS, ("dc1", "shop1")):
            query = f"source=dc:{datacenter}/{service}&destination=dc:{here}/db"
            response = await send_request(api, "GET", f"/v1/connect/intentions/check?{query}")
            expected = model.allows(rules, datacenter, service, default=default, here=here)
            assert json.loads(response.body) == {"Allowed": expected}, (rules, query)


def test_a_write_by_id_names_no_datacenter() -> None:
    with pytest.raises(DomainError, match="SourceDatacenter field is not supported"):
        ixn.without_later_fields(ixn.Intention(source_datacenter="shop1"))


async def test_a_native_service_tells_full_members_apart_and_refuses_branches() -> None:
    for rules in CASES[:10]:
        cache: Any = SimpleNamespace(get=AsyncMock(return_value=(matches_of(rules), None)))
        connect = AgentConnect(
            identity("n"), cache, Mock(), AsyncMock(return_value=AllowAll()), Mock()
        )
        for datacenter, service in CALLERS:
            is_allowed, *_ = await connect.authorize("db", uri_of(datacenter, service), "")
            expected = model.allows(rules, datacenter, service, default=True)
            assert is_allowed == (expected and datacenter not in model.BRANCHES)
