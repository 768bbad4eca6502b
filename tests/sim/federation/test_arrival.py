"""Commands say which sites have their change, and claim nothing that was not confirmed."""

import json

import pytest

from tests.sim.federation.layouts import (
    client_in_secondary,
    hub_and_branch,
    one_server,
    starts_from,
    two_datacenters,
)
from tests.support.simulation.commands import run_command
from tests.support.simulation.federation import Federation
from tests.support.simulation.logins import login_method
from tests.support.simulation.machine import Machine

EVERYWHERE = "Arrived in 2 of 2 sites.\n"
DISCONNECT = "intention disconnect web db"


def _sources(server: Machine) -> set[str]:
    return {row["SourceName"] for row in server.get("/v1/connect/intentions")}


@starts_from(hub_and_branch)
def test_a_branch_has_a_change_when_the_command_says_so(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    result = s1.try_run("intention create -wait 30s dc:dc2/till '*'")
    federation.cut_link("dc1", "dc2")

    assert (result.status, result.stdout) == (0, "Created: dc:dc2/till => * (allow)\n")
    assert result.output.endswith(EVERYWHERE)
    assert "till" in _sources(t1)


@starts_from(hub_and_branch)
def test_a_cut_site_lacks_only_the_changes_that_concern_it(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    s1.run("acl policy create -wait 30s -name first -rules 'operator = \"read\"'")
    federation.cut_link("dc1", "dc2")

    private = (
        "acl policy create -wait 2s -name centre -valid-datacenter dc1 -rules 'acl = \"read\"'"
    )
    assert s1.run(private).endswith(EVERYWHERE)

    result = s1.try_run("intention create -wait 2s dc:dc2/till '*'")
    assert result.status == 2
    assert "Arrived in 1 of 2 sites. Not yet: dc2.\nError: The change was made" in result.output
    assert ("till" in _sources(s1), "till" in _sources(t1)) == (True, False)


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_only_the_flag_waits_for_a_site_that_is_known_to_be_away(federation: Federation) -> None:
    s1, _ = federation.machines.values()
    s1.run("machines grant -branch dc2 till")
    federation.sleep(10)  # The primary pings the new site.
    federation.cut_link("dc1", "dc2")
    federation.sleep(150)

    began = federation.now
    assert s1.run(DISCONNECT).endswith("1 of 2 sites. Not yet: dc2 (silent for 2 minutes).\n")
    s1.run("federation site -often-offline dc2")
    withdrawal = "machines withdraw -branch dc2 till"
    assert s1.run(withdrawal).endswith("Not yet: dc2 (often offline).\n")
    assert federation.now - began < 2
    assert s1.try_run(f"{DISCONNECT} -wait 5s").status == 2
    assert federation.now - began > 5

    federation.heal()
    assert s1.run(f"{DISCONNECT} -wait 2m").endswith(EVERYWHERE)
    assert s1.run(f"{withdrawal} -wait 2m").endswith(EVERYWHERE)


@starts_from(client_in_secondary)
def test_a_weak_token_can_wait_but_learns_no_names(federation: Federation) -> None:
    s1, _, c2 = federation.machines.values()
    rules = 'service "web" { policy = "read", intentions = "write" }'
    s1.put("/v1/acl/policy", {"Name": "web", "Rules": rules})
    weak = s1.put("/v1/acl/token", {"Policies": [{"Name": "web"}]})["SecretID"]
    federation.until(lambda: c2.http("GET", "/v1/acl/token/self", token=weak))
    assert c2.run("intention create -wait 30s app web", token=weak).endswith(EVERYWHERE)

    federation.cut_link("dc1", "dc2")
    result = s1.try_run("intention delete -wait 1s app web", token=weak)
    assert result.status == 2
    assert "Arrived in 1 of 2 sites. Not yet: 1. Their names need" in result.output
    assert "dc2" not in result.output
    assert (
        s1.http("GET", "/v1/operator/federation/arrival?kind=membership", token=weak).status == 403
    )


@starts_from(client_in_secondary)
def test_a_token_can_wait_for_its_own_logout(federation: Federation) -> None:
    s1, t1, _ = federation.machines.values()
    secret = login_method(s1, "global")()
    federation.until(lambda: t1.http("GET", "/v1/acl/token/self", token=secret))

    assert s1.run("logout -wait 30s", token=secret) == EVERYWHERE
    assert not t1.http("GET", "/v1/acl/token/self", token=secret)


@starts_from(two_datacenters)
def test_the_deletion_of_an_auth_method_waits_for_its_global_tokens(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    secret = login_method(s1, "global")()
    federation.until(lambda: t1.http("GET", "/v1/acl/token/self", token=secret))
    assert s1.run("acl auth-method delete -wait 2m -name ci").endswith(EVERYWHERE)
    assert not t1.http("GET", "/v1/acl/token/self", token=secret)

    login_method(s1, "local")()
    assert "Nothing to wait for" in s1.run("acl auth-method delete -wait 2m -name ci")


@starts_from(client_in_secondary)
def test_nothing_is_claimed_about_a_local_token(federation: Federation) -> None:
    created = federation["c2"].try_run(
        "acl token create -wait 30s -local -service-identity web -format json"
    )
    accessor = json.loads(created.stdout)["AccessorID"]
    deleted = federation["c2"].run(f"acl token delete -wait 30s -id {accessor}")
    for output in (created.output, deleted):
        assert "Nothing to wait for" in output
        assert "Arrived" not in output


@starts_from(hub_and_branch)
def test_a_branch_does_not_learn_what_other_sites_have(federation: Federation) -> None:
    response = federation["t1"].http("GET", "/v1/operator/federation/arrival?kind=acl-tokens")
    assert (response.status, b"dc2 is a branch" in response.body) == (403, True)


@starts_from(one_server)
def test_a_single_datacenter_gets_no_line_and_no_wait(federation: Federation) -> None:
    began = federation.now
    assert "sites" not in federation["s1"].run(DISCONNECT)
    assert "sites" not in federation["s1"].run("intention create -wait 1m web db")
    assert federation.now - began < 1


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_site_that_was_only_invited_is_not_awaited(federation: Federation) -> None:
    federation["s1"].run("federation invite -branch dc3")
    assert federation["s1"].run(f"{DISCONNECT} -wait 30s").endswith(EVERYWHERE)


@pytest.mark.nightly
def test_the_wait_outlasts_the_leader_of_the_primary(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", s2="server", s3="server", g1="gateway")
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    g1 = federation["g1"]
    federation.cut_link("dc1", "dc2")
    words = ["intention", "create", "-wait", "3m", "web", "db"]
    command = g1.spawn(run_command(words, federation.token))
    federation.sleep(10)
    federation.leader("dc1").power_off()
    federation.sleep(20)
    assert not command.done()

    federation.heal()
    federation.until(command.done)
    assert command.result().output.endswith(EVERYWHERE)
    assert "web" in _sources(t1)


@pytest.mark.parametrize("after_s", [1, 10])
@starts_from(hub_and_branch)
def test_a_change_that_a_restore_has_undone_does_not_count_as_arrived(
    federation: Federation, after_s: float
) -> None:
    s1, _ = federation.machines.values()
    s1.run("intention create -wait 30s thief bank")
    snapshot = federation.snapshot("dc1")
    federation.cut_link("dc1", "dc2")
    words = ["intention", "delete", "-wait", "3m", "thief", "bank"]
    command = s1.spawn(run_command(words, federation.token))
    federation.sleep(after_s)
    s1.run(f"snapshot restore -access=restore {snapshot}")
    federation.heal()
    federation.until(command.done)

    result = command.result()
    assert "thief" in _sources(s1)
    assert result.status == 2
    assert "Check that it has the change" in result.output
    assert "stays in force" not in result.output


@starts_from(two_datacenters)
def test_an_undo_has_not_arrived_in_a_site_that_may_still_commit_the_edit(
    federation: Federation,
) -> None:
    _undo_while_frozen(federation)


@starts_from(hub_and_branch)
def test_an_undo_has_not_arrived_in_such_a_branch(federation: Federation) -> None:
    _undo_while_frozen(federation)


@starts_from(hub_and_branch)
def test_a_token_reaches_a_branch_once_its_policy_is_valid_there(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    policy = s1.put("/v1/acl/policy", {"Name": "till", "Datacenters": ["dc1"]})
    token = s1.put("/v1/acl/token", {"Policies": [{"Name": "till"}]})
    s1.run(f"acl policy update -wait 30s -id {policy['ID']} -valid-datacenter dc2")
    copy = t1.get(f"/v1/acl/token/{token['AccessorID']}")
    assert [link["Name"] for link in copy["Policies"]] == ["till"]


def _undo_while_frozen(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    s1.run("intention create -wait 30s web db")
    federation.sleep(1)
    t1.pause()
    s1.run("intention create thief bank")
    federation.sleep(1)

    undone = s1.try_run("intention delete -wait 2s thief bank")
    assert (undone.status, "Not yet: dc2" in undone.output) == (2, True)

    t1.resume()
    report = s1.get("/v1/operator/federation/arrival?kind=intentions&wait=30s")
    assert (report["Pending"], _sources(t1) & {"web", "thief"}) == ([], {"web"})
