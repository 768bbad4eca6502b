"""What `people add` and `people remove` do with other roles, wrong names and expired people.

See docs/design/certificates.md.
"""

from functools import partial
from typing import Any
from unittest import mock

import pytest

from proconsul.mesh.envoy.names import caller_hints
from proconsul.rpc.table import Endpoint, EndpointTable
from tests.sim.federation.layouts import (
    hub_and_branch,
    member_and_branch,
    one_server,
    starts_from,
    two_datacenters,
)
from tests.sim.federation.test_people_of_absent_sites import isolate
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall, stolen_leaf
from tests.support.simulation.machine import Machine
from tests.support.simulation.people import add, delete_token, leaf_of
from tests.support.simulation.services import AddedService

ENDED_S = 5
EXPIRED_S = 90
"""By then, the expiry of a token that lasts a minute is recorded."""


def works(machine: Machine, secret: str) -> bool:
    own = machine.federation.secret_in(machine.datacenter, secret)
    return bool(machine.http("GET", "/v1/acl/token/self", token=own))


def roles_of(machine: Machine, secret: str) -> list[str]:
    return [link["Name"] for link in machine.get("/v1/acl/token/self", secret)["Roles"]]


def listed(machine: Machine) -> dict[str, tuple[list[str], bool]]:
    """Returns each person's roles, and whether she has expired."""
    people = machine.get("/v1/operator/people")["People"]
    return {row["Name"]: (row["Roles"], row["Expired"]) for row in people}


def token_body(name: str, role: str) -> dict[str, Any]:
    return {"Description": f"person {name}", "Roles": [{"Name": role}]}


@starts_from(one_server)
def test_the_removal_of_an_unknown_name_fails_each_time_and_names_similar_people(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    dora = add(s1, "dora@example.com")
    add(s1, "bob")
    for arguments in "-dry-run dora", "dora", "dora", "dona", "dora@example.org":
        result = s1.try_run(f"people remove {arguments}")
        assert result.status == 1
        assert "Did you mean dora@example.com?" in result.output
    assert works(s1, dora)
    assert "person=dona" in s1.run("federation history")
    report = s1.http("PUT", "/v1/operator/people/remove?name=dora").json()
    assert (report["Known"], report["Similar"]) == (False, ["dora@example.com"])

    for _ in range(2):
        s1.run("people remove dora@example.com")
    assert not works(s1, dora)


@pytest.mark.ci
@starts_from(member_and_branch)
def test_a_new_primary_removes_a_person_whom_only_a_branch_knows(federation: Federation) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    ada = add(s1, "-role dial ada")
    leaf_of(u1, ada)
    delete_token(s1, ada)
    federation.set_relays("dc1", "dc2")
    federation.promote("dc2")
    federation.until(lambda: t1.put("/v1/kv/probe?dc=dc3"))
    s1.stop("agent")
    assert not listed(t1)
    for _ in range(2):
        t1.run("people remove -keep-connections ada")
    assert "No answer came from dc1." in t1.try_run("people remove -keep-connections eve").output


@starts_from(one_server)
def test_another_role_ends_his_earlier_tokens_and_no_restore_revives_them(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    first = add(s1, "-role admin karl")
    renewed = add(s1, "karl")
    assert roles_of(s1, renewed) == ["people-admin"]
    assert works(s1, add(s1, "-role admin karl"))
    assert works(s1, first)
    snapshot = federation.snapshot("dc1")

    assert "their own role" in s1.try_run("people add -role read karl", token=first).output
    assert not s1.http("PUT", "/v1/operator/people/add?name=karl&role=people-read&ttl=1s")
    assert works(s1, first)
    assert "earlier tokens (3) have ended" in s1.run("people add -role read karl")
    assert not any([works(s1, first), works(s1, renewed)])
    assert listed(s1) == {"karl": (["people-read"], False)}
    assert "gave a person another role" in s1.run("federation history")

    s1.run(f"snapshot restore -access=restore {snapshot}")
    assert not works(s1, first)
    assert roles_of(s1, add(s1, "karl")) == ["people-read"]


@starts_from(one_server)
def test_a_token_with_a_ready_role_from_the_acl_api_follows_the_same_rules(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.run("people roles -identity web")
    AddedService(s1, "web")
    karl = add(s1, "-role admin karl")
    create = partial(s1.http, "PUT", "/v1/acl/token")
    assert b"web is a service" in create(token_body("karl", "people-dial-web")).body
    assert b"their own role" in create(token_body("karl", "people-read"), karl).body
    assert not create(token_body("karl", "people-read") | {"SecretID": "invalid"})
    assert works(s1, karl)
    assert create(token_body("karl", "people-read"))
    assert not works(s1, karl)


@starts_from(one_server)
def test_a_renewal_does_not_guess_between_the_roles_of_his_tokens(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.run("people roles")
    edited = add(s1, "karl")
    add(s1, "karl")
    accessor = s1.get("/v1/acl/token/self", edited)["AccessorID"]
    s1.put(f"/v1/acl/token/{accessor}", token_body("karl", "people-admin"))
    assert "different roles (people-admin, people-read)" in s1.try_run("people add karl").output
    add(s1, "-role read karl")
    assert not works(s1, edited)


@pytest.mark.ci
@starts_from(member_and_branch)
def test_another_role_ends_his_calls_from_a_branch_and_no_others_while_a_member_is_away(
    federation: Federation,
) -> None:
    s1, t1, u1 = (federation[name] for name in ("s1", "t1", "u1"))
    db = AddedService(s1, "db")
    web = AddedService(s1, "web")
    for source in "dc:dc3/people", "web":
        s1.run(f"intention create {source} db")
    karl = add(s1, "-role dial karl")
    call = partial(HeldCall, leaf_of(u1, karl), db, *caller_hints("people", "dc3"))
    held = federation.until(call)
    unrelated = HeldCall(stolen_leaf(web), db, *caller_hints("web", "dc1"))
    isolate(t1)
    s1.run("people add -role read karl")
    federation.sleep(30)
    assert not any([held, call(), works(u1, karl)])
    assert unrelated


@starts_from(one_server)
def test_she_dials_as_a_registered_service_only_if_the_operator_says_so(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    add(s1, "-identity billing bob")
    for name in "Billing", "people":
        s1.put(
            "/v1/catalog/register",
            {"Node": "n", "Address": "10.9.9.8", "Service": {"Service": name}},
        )
    for command in (
        "add -identity billing ada",
        "add -role dial ada",
        "add bob",
        "roles -identity billing",
    ):
        assert "is a service in dc1" in s1.try_run(f"people {command}").output
    assert list(listed(s1)) == ["bob"]
    assert leaf_of(s1, add(s1, "-identity billing -as-service ada"), "billing")


@pytest.mark.parametrize(
    "layout", [hub_and_branch, pytest.param(two_datacenters, marks=pytest.mark.ci)]
)
def test_the_services_of_other_sites_count_even_while_those_are_away(
    federation: Federation, layout: Any
) -> None:
    layout(federation)
    s1, t1 = federation.machines.values()
    till = {"Node": "kiosk", "Address": "10.9.9.8", "Service": {"Service": "till"}}
    s1.put("/v1/catalog/register", till | {"Datacenter": "dc2"})
    assert "till is a service in dc2" in s1.try_run("people add -identity till ada").output
    federation.sleep(25)
    isolate(t1)
    assert "till is a service in dc2" in s1.try_run("people add -identity till ada").output
    s1.run("people add -identity support ada")


@starts_from(one_server)
def test_an_expired_person_stays_listed_with_her_role_until_she_is_removed(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    add(s1, "-identity vendor -expires 1m carl")
    add(s1, "-role admin -expires 1m dora")
    deleted = add(s1, "-role admin -expires 1m eve")
    snapshot = federation.snapshot("dc1")
    federation.sleep(15)
    delete_token(s1, deleted)
    federation.sleep(EXPIRED_S)
    expired = {
        "carl": (["people-dial-vendor"], True),
        "dora": (["people-admin"], True),
        "eve": ([], True),
    }
    assert listed(s1) == expired
    s1.run(f"snapshot restore -access=restore {snapshot}")
    assert listed(s1) == expired

    assert roles_of(s1, add(s1, "carl")) == ["people-dial-vendor"]
    for name in "dora", "eve":
        s1.run(f"people remove {name}")
    assert listed(s1) == {"carl": (["people-dial-vendor"], False)}
    assert roles_of(s1, add(s1, "dora")) == ["people-read"]


@starts_from(two_datacenters)
def test_no_promotion_returns_the_role_that_an_expired_person_has_lost(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    add(s1, "-role admin -expires 1m karl")
    federation.sleep(EXPIRED_S)
    delete_token(s1, add(s1, "-role read karl"))
    federation.promote("dc2")
    assert roles_of(t1, add(t1, "karl")) == ["people-read"]


@pytest.mark.ci
@starts_from(one_server)
def test_a_token_from_after_a_fast_clock_expires_like_any_other(federation: Federation) -> None:
    s1 = federation["s1"]
    ssh = AddedService(s1, "ssh")
    s1.run("intention create people ssh")
    s1.clock_offset_s = 3600
    add(s1, "-role admin ada")
    s1.clock_offset_s = 0
    leaf = leaf_of(s1, add(s1, "-role dial -expires 1m ada"))
    held = federation.until(partial(HeldCall, leaf, ssh, *caller_hints("people", "dc1")))
    federation.until(lambda: not held, 600)
    assert listed(s1) == {"ada": (["people-dial"], True)}


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_new_primary_lists_the_expired_people_and_knows_the_removed_ones(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    add(s1, "-identity vendor -expires 1m carl")
    add(s1, "dora")
    s1.run("people remove dora")
    assert not s1.try_run("people remove dona")
    federation.sleep(EXPIRED_S)
    isolate(s1)
    federation.promote("dc2", force=True)
    assert listed(t1) == {"carl": (["people-dial-vendor"], True)}
    t1.run("people remove -keep-connections dora")
    assert not t1.try_run("people remove -keep-connections dona")


@starts_from(one_server)
def test_an_older_primary_adds_nobody_and_the_error_says_what_to_upgrade(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    find = EndpointTable.find

    def find_as_before(table: EndpointTable, method: Any) -> Endpoint:
        return find(table, method.name.replace("People.Add", "People.Unknown"))

    with mock.patch.object(EndpointTable, "__getitem__", find_as_before):
        assert "upgrade" in s1.try_run("people add -role admin ada").output
    assert not listed(s1)
