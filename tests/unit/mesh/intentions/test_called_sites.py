"""Intentions that name the called datacenter or a group, in every reader."""

from itertools import product
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest

from proconsul.compat.releases import CONSUL_1_16, OUTDATED, THIS_BUILD, Release
from proconsul.domain.base import encode
from proconsul.domain.branch_config.entries import entry_for
from proconsul.domain.codec.json_view import json_view
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.mesh.called_sites import enforced_in, name_of, with_coverage
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.destination_names import Scope, split_scope, with_scope
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.mesh.intentions.entries import as_rows, for_consul
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.envoy import rbac
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.rpc import methods
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.util.steps import run_to_completion
from tests.support import intention_model as model
from tests.support.access import deciding, envoy_access
from tests.support.destination_model import Policy
from tests.support.simulation import envoy_rules
from tests.unit.mesh.intentions.test_branch_sources import primary_beside, uri_of
from tests.unit.mesh.intentions.test_intention_entries import HTTP, KIND, Server, entry
from tests.unit.mesh.intentions.test_peer_sources import match

SITES = ("dc1", "dc2", *model.BRANCHES)
CALLERS = list(product(SITES, model.SERVICES))
POLICIES = [Policy.random(Random(seed), SITES) for seed in range(30)]
WEB = {"Name": "web", "Action": "allow"}
IN_SHOP = WEB | {"DestinationDatacenter": "shop1"}
IN_EU = WEB | {"DestinationGroup": "eu"}


def group(*members: str, name: str = "eu") -> dict[str, Any]:
    return {"Kind": "datacenter-group", "Name": name, "Datacenters": list(members)}


def primary(*entries: dict[str, Any], branches: tuple[str, ...] = model.BRANCHES) -> Server:
    server = primary_beside(THIS_BUILD)
    server.membership.learn(Membership.of(Roles(confined=dict.fromkeys(branches, 0))))
    server.groups.other_datacenters = lambda: {"dc2", *branches}
    for raw in entries:
        server.write(raw)
    return server


def enforced(server: Server, site: str = "dc1") -> list[ixn.Intention]:
    """Returns what the proxies of `db` get from the primary, or from a branch with its copies."""
    if site == "dc1":
        return match(server, "destination", "db", with_datacenters=True).matches[0] or []
    find_group = server.store.config_entries.group
    stored = server.store.tables.intention_entries()
    return model.ranked(
        [copy for row in stored if (copy := entry_for(row, site, {site}, find_group))]
    )


def access_in(site: str, rows: list[ixn.Intention], *, default: bool) -> ServiceAccess:
    return envoy_access(rows, here=site, branches=model.BRANCHES, default_allows=default)


def listed(server: Server) -> dict[str, Any]:
    request = DCSpecificRequest(with_datacenters=True, with_destinations=True)
    rows = server.handle(methods.INTENTION_LIST, request).intentions
    return {name_of(row): tuple(row.covered_datacenters or ()) for row in rows}


def put(server: Server, op: str = ixn.UPSERT, **fields: Any) -> None:
    row = ixn.Intention(
        **{"source_name": "web", "destination_name": "db", "action": "allow"} | fields
    )
    server.handle(methods.INTENTION_APPLY, ixn.IntentionRequest(op=op, intention=row))


def test_envoys_rules_admit_what_the_model_does_in_a_full_member_and_in_branches() -> None:
    for number, policy in enumerate(POLICIES):
        server = primary(HTTP, *policy.entries())
        default = number % 3 == 0
        for site in ("dc1", *model.BRANCHES):
            rows = enforced(server, site)
            assert not any(row.is_scoped or row.unsupported_condition for row in rows)
            access = access_in(site, rows, default=default)
            for origin in SITES:
                own = access.branches.get(origin) or access
                policies = rbac.rules(own.without_permissions())
                for service in model.SERVICES:
                    case = (origin, service, site)
                    is_connected = envoy_rules.allows(policies, uri_of(origin, service))
                    assert is_connected == policy.allows(*case, default=default), (policy, case)
                    may_read = policy.allows(*case, default=default, path="/public")
                    assert own.datacenters.get(origin, own).admits(service) == may_read, (
                        policy,
                        case,
                    )


def test_no_view_for_a_reader_in_an_unknown_site_allows_a_further_call_anywhere() -> None:
    for policy in POLICIES:
        server = primary(HTTP, *policy.entries())
        stored = server.store.tables.intention_entries()
        rows = sorted(as_rows([], stored), key=ixn.rank)
        assert all(row.id for row in rows)
        for view in (server.listed(), model.ranked(list(map(for_consul, stored))), rows):
            assert not any(row.names_site for row in view)
            for site, service, default in product(("dc1", "dc2"), model.SERVICES, (True, False)):
                row = deciding(view, service)
                if row.allows_everything if row else default:
                    assert policy.allows(site, service, site, default=default), policy


def test_one_rule_for_a_hundred_sites_gives_each_the_configuration_of_an_ordinary_rule() -> None:
    shops = tuple(f"shop{number}" for number in range(99))
    caller = WEB | {"Datacenter": "dc1"}
    grouped = primary(group("dc1", *shops), entry(caller | IN_EU), branches=shops)
    ordinary = primary(entry(caller), branches=shops)
    assert len(listed(grouped)["dc:dc1/web => group:eu/db"]) == 100
    for site in ("dc1", *shops):
        first, second = (
            access_in(site, enforced(row, site), default=False) for row in (grouped, ordinary)
        )
        assert first.admits_anybody
        assert first == second  # It is all that a sidecar's configuration takes from intentions.
        assert rbac.rules(first).ByteSize() == rbac.rules(second).ByteSize()


def test_a_branch_learns_nothing_of_the_rules_for_other_sites() -> None:
    server = primary(group("shop1", "dc2"), entry(IN_EU, IN_SHOP | {"Name": "till"}))
    stored = server.store.intentions.entry("db")
    find_group = server.store.config_entries.group
    assert entry_for(stored, "shop12", {"shop12"}, find_group) is None
    assert b"Destination" not in encode(entry_for(stored, "shop1", {"shop1"}, find_group))


def test_between_groups_the_denying_permissions_come_first() -> None:
    def limited(name: str, action: str, path: str) -> dict[str, Any]:
        permission = {"Action": action, "HTTP": {"PathPrefix": path}}
        return {"Name": "web", "DestinationGroup": name, "Permissions": [permission]}

    sources = limited("a", "allow", "/"), limited("b", "deny", "/admin")
    server = primary(
        HTTP, group("dc1", "shop1", name="a"), group("dc1", "shop1", name="b"), entry(*sources)
    )
    for site in ("dc1", "shop1"):
        (row,) = enforced(server, site)
        found = [(each.action, each.http.path_prefix) for each in row.permissions]
        assert found == [("deny", "/admin"), ("allow", "/")]


def test_without_its_group_an_allowance_covers_nothing_and_a_denial_everything() -> None:
    stored = from_map(entry(IN_EU, IN_EU | {"Name": "till", "Action": "deny"})).normalize()
    rows = with_coverage(model.ranked([stored]), lambda _name: None, {"dc1": False})
    for found in (enforced_in(rows, "dc1"), model.ranked([entry_for(stored, "shop1")])):
        assert [(row.source_name, row.action) for row in found] == [("till", "deny")]


def test_a_list_says_which_sites_a_rule_covers_and_survives_a_snapshot() -> None:
    server = primary(group("*"), entry(WEB, IN_EU, IN_SHOP))
    restored = primary()
    restored.fsm.restore(server.fsm.snapshot())
    assert list(listed(restored).items()) == [
        ("web => dc:shop1/db", ("shop1",)),
        ("web => group:eu/db", ("dc1", "dc2")),
        ("web => db", ()),
    ]


def test_a_change_of_members_wakes_the_proxies_and_the_agents_of_consul() -> None:
    server = primary(group("dc1"), entry(IN_EU))
    subject = Subject(Topic.CONFIG_ENTRIES, "db", KIND)
    before = match(server, "destination", "db", with_datacenters=True)
    streamed = run_to_completion(subject.query(server.store, "dc1"))
    assert [row.type for row in streamed.value["db"].sources] == ["consul"]
    wakes = Mock(), Mock()
    stored = server.store.intentions.matching("destination", IntentionMatchEntry("default", "db"))
    server.groups.resolve(run_to_completion(stored)).watch.add(wakes[0])
    streamed.watch.add(wakes[1])
    server.write(group("dc2"))
    after = match(server, "destination", "db", with_datacenters=True)
    assert (len(before.matches[0]), after.matches[0]) == (1, None)
    assert after.index > before.index
    assert not run_to_completion(subject.query(server.store, "dc1")).value
    assert all(wake.called for wake in wakes)


def test_a_write_by_names_changes_only_the_source_with_those_sites() -> None:
    server = primary(group("dc2"))
    created = server.allow()
    put(server, destination_datacenter="SHOP1", action="deny")
    put(server, destination_group="eu")
    put(server, destination_group="eu", source_datacenter="dc1")
    put(server, destination_datacenter="shop1")
    assert [row.action for row in enforced(server, "shop1")] == ["allow"]
    put(server, ixn.DELETE, destination_group="eu")
    server.delete(created)
    assert list(listed(server)) == ["dc:dc1/web => group:eu/db", "web => dc:shop1/db"]
    put(server, ixn.DELETE)
    assert len(listed(server)) == 2
    with pytest.raises(DomainError, match='spell the source "web"'):
        put(server, source_name="Web")
    with pytest.raises(DomainError, match="has no ID"):
        put(server, ixn.CREATE, destination_group="eu")
    with pytest.raises(DomainError, match="there is no group us"):
        put(server, destination_group="us")


def test_a_reader_that_drops_the_scope_cannot_write_the_source_back_for_all_sites() -> None:
    server = primary(entry(IN_SHOP | {"Datacenter": "dc1"}))
    (source,) = json_view(server.store.intentions.entry("db"))["Sources"]
    server.write(entry(source))
    del source["DestinationDatacenter"]
    with pytest.raises(DomainError, match="may have dropped it"):
        server.write(entry(source))
    for op in (ixn.UPSERT, ixn.DELETE):
        with pytest.raises(DomainError, match="needs that name"):
            put(server, op, source_type="destination")
    (misread,) = model.ranked([from_map(entry(source)).normalize()])
    assert misread.denies_everything


@pytest.mark.parametrize("release", [OUTDATED, CONSUL_1_16])
def test_a_scope_is_refused_beside_a_full_member_that_could_not_enforce_it(
    release: Release,
) -> None:
    server = primary_beside(release)
    with pytest.raises(DomainError, match="name the called datacenter or group"):
        server.write(entry(IN_SHOP))
    with pytest.raises(DomainError, match="name the called datacenter or group"):
        put(server, destination_datacenter="shop1")


@pytest.mark.parametrize(
    ("sources", "text"),
    [
        ([IN_SHOP | IN_EU], "cannot have both"),
        ([WEB | {"DestinationDatacenter": "@branches"}], "use a group"),
        ([WEB | {"DestinationGroup": "e u"}], "name of a datacenter-group"),
        ([IN_SHOP, IN_SHOP | {"DestinationDatacenter": "SHOP1"}], "for dc:shop1 more than once"),
        ([IN_SHOP, WEB | {"Name": "Web"}], "use one spelling"),
        ([WEB | {"DestinationDatacenter": "eu"}], "as group:eu/SERVICE"),
        ([WEB | {"DestinationGroup": "dc2"}], "write dc:dc2/db"),
        ([WEB | {"DestinationGroup": "us"}], "there is no group us"),
    ],
)
def test_a_bad_scope_is_refused(sources: list[Any], text: str) -> None:
    with pytest.raises(DomainError, match=text):
        primary(group("dc2"), entry(*sources))


@pytest.mark.parametrize(
    ("text", "scope"),
    [("db", Scope()), ("dc:shop1/db", Scope("shop1")), ("group:eu/db", Scope(group="eu"))],
)
def test_a_destination_is_read_as_it_is_written(text: str, scope: Scope) -> None:
    assert split_scope(text) == (scope, "db")
    assert with_scope(scope, "db") == text


@pytest.mark.parametrize("text", ["dc:/db", "dc:shop1", "dc:*/db", "group:eu/a/b", "branches:db"])
def test_a_malformed_destination_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="write dc:DATACENTER/SERVICE"):
        split_scope(text)
