"""What a write of one intention changes in either form, and what each kind of reader gets."""

from copy import replace
from typing import Any

import pytest
from msgspec import UNSET

from proconsul.compat.releases import CONSUL_1_8, CONSUL_1_16
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.roles import Roles
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.sync.lists.endpoints import list_replication
from proconsul.mesh.intentions import endpoints
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.support.blocking import run_blocking
from tests.support.configs import changed
from tests.support.server_support import identity
from tests.unit.mesh.intentions.test_intention_entries import (
    DENIED,
    HTTP,
    KIND,
    Server,
    entry,
    permitted,
)
from tests.unit.mesh.intentions.test_peer_sources import match
from tests.unit.mesh.intentions.test_replaced_policies import create, read, row

TILL = {"Name": "till", "Action": "allow", "Peer": "shop"}


def apply(server: Server, op: str, intention: ixn.Intention | None) -> Any:
    return server.handle(methods.INTENTION_APPLY, ixn.IntentionRequest(op=op, intention=intention))


def actions(server: Server) -> dict[str, str]:
    return {found.source_name: found.action for found in server.listed()}


def migrated() -> Server:
    server = Server()
    run_blocking(server.apply(MessageType.INTENTION, ixn.IntentionRequest(op=ixn.DELETE_ALL)))
    return server


def with_roles(roles: Roles) -> Server:
    server = Server()
    run_blocking(server.membership.commit(roles))
    return server


@pytest.fixture(params=["row", "source", "migrated"])
def server(request: pytest.FixtureRequest) -> Server:
    """Returns a server that denies `web` to `db`, in each form that an intention can have."""
    server = migrated() if request.param == "migrated" else Server()
    if request.param == "source":
        server.write(entry(DENIED))
    else:
        create(server, row("web", action="deny"))
    return server


def test_a_write_by_name_changes_the_intention_and_keeps_its_id(server: Server) -> None:
    (before,) = server.listed()
    apply(server, "upsert", row("web"))
    (after,) = server.listed()
    assert (after.id, after.action) == (before.id, "allow")


@pytest.mark.parametrize(("source", "left"), [("web", {}), ("WEB", {"web": "deny"})])
def test_a_deletion_by_name_needs_the_exact_spelling(
    server: Server, source: str, left: dict[str, str]
) -> None:
    apply(server, "delete", row(source))
    assert actions(server) == left


@pytest.mark.parametrize("intention", [None, ixn.Intention(source_name="web")])
def test_a_deletion_needs_an_id_or_a_destination(
    server: Server, intention: ixn.Intention | None
) -> None:
    with pytest.raises(DomainError, match="Intention lookup failed"):
        apply(server, "delete", intention)


def test_a_new_intention_has_the_id_that_its_creation_returns(server: Server) -> None:
    created = create(server, row("api"))
    assert {found.source_name: found.id for found in server.listed()}["api"] == created


def test_no_write_makes_a_second_intention_between_the_same_services(server: Server) -> None:
    other = create(server, row("api"))
    for op, intention in (("create", row("web")), ("update", replace(row("web"), id=other))):
        with pytest.raises(ProconsulError, match=r"duplicate intention|cannot be changed"):
            apply(server, op, intention)
    assert actions(server) == {"web": "deny", "api": "allow"}


def test_a_row_beside_an_entry_is_not_created_again() -> None:
    server = Server()
    create(server, row("api", action="deny"))
    server.write_beside_rows(entry(DENIED))
    with pytest.raises(DomainError, match="duplicate intention"):
        create(server, row("api"))


def test_the_update_of_a_hidden_row_replaces_the_source_in_another_spelling() -> None:
    server = Server()
    hidden = create(server, row("WEB"))
    server.write_beside_rows(entry(DENIED))
    apply(server, "update", replace(row("WEB"), id=hidden))
    assert actions(server) == {"WEB": "allow"}


def test_a_row_is_deleted_beside_an_entry_in_another_spelling() -> None:
    server = Server()
    created = create(server, row("api"))
    server.write_beside_rows(entry(DENIED, Name="DB"))
    server.delete(created)
    assert actions(server) == {"web": "deny"}


@pytest.mark.parametrize(
    ("is_migrated", "has_permissions", "is_row"),
    [(False, False, True), (True, False, False), (False, True, False)],
)
def test_an_intention_is_a_row_only_without_permissions_and_before_the_migration(
    is_migrated: bool, has_permissions: bool, is_row: bool
) -> None:
    server = migrated() if is_migrated else Server()
    server.write(HTTP)
    rule = IntentionPermission("allow", IntentionHTTPPermission(path_exact="/"))
    apply(
        server,
        "upsert",
        replace(row("web"), action="", permissions=[rule]) if has_permissions else row("web"),
    )
    rows, entries = server.store.intentions.stored().value
    assert (len(rows), len(entries)) == ((1, 0) if is_row else (0, 1))


@pytest.mark.parametrize(
    ("is_migrated", "source", "is_kept"),
    [(False, DENIED, True), (True, DENIED, False), (False, permitted(PathExact="/"), False)],
)
def test_a_source_beside_a_peer_loses_its_id_with_permissions_or_after_the_migration(
    is_migrated: bool, source: dict[str, Any], is_kept: bool
) -> None:
    server = migrated() if is_migrated else Server()
    server.write(HTTP)
    server.write(entry(source | {"LegacyID": server.allow()}, TILL))
    assert any(each.legacy_id for each in read(server).sources) == is_kept


def test_an_entry_without_sources_does_not_replace_that_of_a_peer() -> None:
    server = Server()
    server.write(entry(TILL))
    with pytest.raises(DomainError, match="At least one source"):
        server.write({"Kind": KIND, "Name": "db"})


def test_intentions_are_written_beside_a_later_consul_only_after_the_migration() -> None:
    waiting = Server()
    done = migrated()
    create(waiting, row("old"))
    for each in (waiting, done):
        each.run_beside(CONSUL_1_16)
    create(done, row("web"))
    with pytest.raises(DomainError, match="being migrated"):
        waiting.write(entry(DENIED))


def test_a_policy_in_one_form_is_deleted_by_one_command(server: Server) -> None:
    index = server.index
    server.write(entry(DENIED), "Delete")
    assert (actions(server), server.index) == ({}, index + 1)


@pytest.mark.parametrize(
    ("here", "target", "written_in"),
    [("dc1", "dc2", "dc2"), ("dc1", "shop", "dc1"), ("dc2", "dc2", "dc1")],
)
def test_a_write_to_a_secondary_or_a_branch_goes_to_the_primary(
    here: str, target: str, written_in: str
) -> None:
    server = with_roles(Roles().with_branch("shop"))
    own = replace(identity("s1", datacenter=here), primary_datacenter="dc1")
    server.config = changed(server.config, identity=own, connect_enabled=True)
    prepare: Any = server.table[methods.INTENTION_APPLY].prepare
    assert prepare(ixn.IntentionRequest(datacenter=target)).datacenter == written_in


@pytest.mark.parametrize(
    ("is_migrated", "legacy", "origin"),
    [(True, False, ixn.ORIGIN_ENTRIES), (True, UNSET, UNSET), (False, False, UNSET)],
)
def test_only_a_reader_that_knows_entries_learns_of_the_migration(
    is_migrated: bool, legacy: Any, origin: Any
) -> None:
    server = migrated() if is_migrated else Server()
    assert (
        server.handle(methods.INTENTION_LIST, DCSpecificRequest(legacy=legacy)).data_origin
        == origin
    )


def test_a_legacy_list_has_only_the_rows() -> None:
    server = Server()
    create(server, row("old", to="api"))
    server.write(entry(DENIED))
    listed = server.handle(methods.INTENTION_LIST, DCSpecificRequest(legacy=True))
    assert [found.source_name for found in listed.intentions] == ["old"]


@pytest.mark.parametrize(
    ("roles", "asks", "removed", "branches"),
    [
        (Roles().with_branch("shop"), True, (), ("shop",)),
        (Roles().with_branch("shop"), UNSET, (), UNSET),
        (Roles(removals={"dc2": 1}), True, ("dc2",), UNSET),
        (Roles().with_cutoff("dc2"), True, UNSET, UNSET),
    ],
)
def test_readers_learn_of_removals_and_of_branches_if_they_ask(
    roles: Roles, asks: Any, removed: Any, branches: Any
) -> None:
    server = with_roles(roles)
    matched = match(server, "destination", "db", with_datacenters=asks)
    listed = server.handle(methods.INTENTION_LIST, DCSpecificRequest(with_datacenters=asks))
    assert (matched.removed_datacenters, matched.branches, listed.branches) == (
        removed,
        branches,
        branches,
    )


def test_a_match_without_providers_or_names_sends_no_field_for_them() -> None:
    request = m.IntentionQueryRequest(match=m.IntentionQueryMatch("source"), with_peers=True)
    response = Server().handle(methods.INTENTION_MATCH, request)
    assert (response.matches, response.jwt_providers, response.claims) == ([], UNSET, UNSET)


def test_a_match_for_several_names_stops_beyond_its_limit(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def matches(count: int) -> Any:
        query = m.IntentionQueryMatch(
            "destination", [m.IntentionMatchEntry("default", "db")] * count
        )
        return server.handle(methods.INTENTION_MATCH, m.IntentionQueryRequest(match=query)).matches

    monkeypatch.setattr(endpoints, "MATCHES_MAX", 1)
    assert len(matches(2)) == 2
    with pytest.raises(DomainError, match="ask for fewer at once"):
        matches(3)


@pytest.mark.parametrize(("matcher", "is_sent"), [("Exact", True), ("Contains", False)])
def test_consul_gets_only_the_permissions_that_it_understands(matcher: str, is_sent: bool) -> None:
    server = Server()
    server.write(HTTP)
    server.write(entry(permitted(Header=[{"Name": "a", matcher: "b"}])))
    ((found,),) = match(server, "destination", "db", exact=None).matches
    assert bool(found.permissions) == is_sent


@pytest.mark.parametrize(
    ("namespace", "action"), [("", "deny"), ("default", "deny"), ("other", "allow")]
)
def test_a_check_follows_the_intentions_of_the_destinations_namespace(
    namespace: str, action: str
) -> None:
    server = Server()
    create(server, row("web", action="deny"))
    check = m.IntentionQueryCheck("default", "web", namespace, "db", "consul")
    response = server.handle(methods.INTENTION_CHECK, m.IntentionQueryRequest(check=check))
    assert response.allowed == (action == "allow")


def test_an_intention_in_one_form_is_changed_by_one_command(server: Server) -> None:
    index = server.index
    apply(server, "upsert", row("web"))
    assert server.index == index + 1


@pytest.mark.parametrize(
    ("meta", "stored"), [({"team": "a"}, None), ({"team": "b"}, {"team": "b"})]
)
def test_a_source_stores_only_the_metadata_that_differs_from_its_entrys(
    meta: dict[str, str], stored: dict[str, str] | None
) -> None:
    server = Server()
    server.write(entry(DENIED, Meta={"team": "a"}))
    apply(server, "upsert", replace(row("web"), meta=meta))
    assert (read(server).sources[0].legacy_meta or None) == stored


def test_a_server_of_consul_prevents_a_new_source_but_not_a_deletion() -> None:
    server = Server()
    server.write(entry(DENIED, DENIED | {"Name": "api"}))
    server.run_beside(CONSUL_1_8)
    with pytest.raises(DomainError, match="Consul"):
        create(server, row("new"))
    apply(server, "delete", row("api"))
    assert actions(server) == {"web": "deny"}


def test_a_source_that_is_created_again_gets_the_same_id() -> None:
    server = migrated()
    first = create(server, row("web"))
    server.delete(first)
    assert create(server, row("web")) == first


@pytest.mark.parametrize("have_ids", [False, True])
def test_a_new_source_stores_an_id_only_if_all_others_do(have_ids: bool) -> None:
    server = migrated()
    if have_ids:
        create(server, row("web"))
    else:
        server.write(entry(DENIED))
    create(server, row("api"))
    assert [bool(source.legacy_id) for source in read(server).sources] == [have_ids] * 2


@pytest.mark.parametrize("has_mesh", [False, True])
def test_intentions_are_copied_only_with_a_mesh(has_mesh: bool) -> None:
    server: Any = Server()
    server.config = changed(server.config, connect_enabled=has_mesh)
    assert ("intentions" in list_replication(server).replicators) == has_mesh


def test_an_entry_replaces_a_row_that_no_entry_can_hold_without_an_empty_one_in_between() -> None:
    server = Server()
    create(server, replace(row("web"), source_namespace="other"))
    index = server.index
    server.write(entry(DENIED))
    assert (actions(server), server.index) == ({"web": "deny"}, index + 2)
