"""`machines list` and `machines revoke`."""

import json
import re

import pytest

from tests.sim.federation.layouts import (
    clients_in_both,
    only_primary,
    server_and_client,
    starts_from,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.thief import Thief


def states(machine: Machine) -> list[str]:
    rows = json.loads(machine.run("machines list -format=json"))["Machines"]
    return [f"{row['Datacenter']}/{row['Node']} {row['State']}" for row in rows]


def nodes(machine: Machine) -> set[str]:
    return {row["Node"] for row in machine.get("/v1/catalog/nodes")}


def test_a_revoked_gateway_loses_its_tokens_and_its_traffic_and_no_restore_undoes_that(
    federation: Federation,
) -> None:
    s1, c1 = federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    t1, gateway = federation.add_datacenter("dc2", t1="server,gateway", gw2="gateway")
    thief = Thief(gateway)
    accessor = s1.get("/v1/acl/token/self", thief.tokens["dns"])["AccessorID"]
    thief.tokens["clone"] = s1.put(f"/v1/acl/token/{accessor}/clone", {"Description": "x"})[
        "SecretID"
    ]
    s1.run(f"acl token update -id {accessor} -description renamed")
    assert c1.http("GET", "/v1/agent/services", token=thief.tokens["dns"])
    snapshots = [(server, federation.snapshot(server.datacenter)) for server in (s1, t1)]
    assert "Nothing was changed" in c1.run("machines revoke -dry-run dc2/gw2")
    assert len(thief.valid_tokens(s1)) == 4

    report = c1.run("machines revoke dc2/gw2")
    assert "Arrived in 2 of 2 sites." in report
    assert "proconsul keyring -rotate" in report
    assert "All global tokens" not in report
    assert not thief.valid_tokens(s1) + thief.valid_tokens(t1)
    federation.sleep(3)
    assert not c1.http("GET", "/v1/agent/services", token=thief.tokens["dns"])
    assert [row["Name"] for row in t1.get("/v1/agent/members")] == ["t1"]
    for server, snapshot in snapshots:
        server.run(f"snapshot restore {snapshot}")
        assert not thief.valid_tokens(server)
        assert nodes(t1) == {"t1"}
    federation.sleep(10)
    assert "gw2" not in str(s1.get("/v1/internal/federation-states/mesh-gateways"))
    assert "gw2" not in s1.run("acl token list")
    assert states(t1) == ["dc1/c1 active", "dc1/s1 active", "dc2/gw2 revoked", "dc2/t1 active"]


@pytest.mark.ci
@starts_from(clients_in_both)
def test_a_secondary_revokes_without_the_primary_which_follows_later(
    federation: Federation,
) -> None:
    s1, c1 = federation.of("dc1")
    t1, c2 = federation.of("dc2")
    thief = Thief(c1)
    assert c2.http("GET", "/v1/agent/services", token=thief.tokens["dns"])
    local = t1.put("/v1/acl/token", {"Local": True, "Policies": [{"Name": "global-management"}]})
    assert (
        "Permission denied" in t1.try_run("machines revoke dc1/c1", token=local["SecretID"]).output
    )
    s1.power_off()

    result = t1.try_run("machines revoke -wait 1s dc1/c1")
    assert result.status == 2
    assert "Arrived in 1 of 2 sites. Not yet: dc1 (" in result.output
    assert not thief.valid_tokens(t1)
    federation.until(lambda: not c2.http("GET", "/v1/agent/services", token=thief.tokens["dns"]), 2)
    s1.power_on()
    federation.until(lambda: nodes(s1) == {"s1"}, 30)
    assert not thief.valid_tokens(s1)

    c1.lose_disk()
    federation.join(c1)
    t1.run(re.findall(r"\$ proconsul (machines revoke .*)", result.output)[0])
    assert states(s1)[:2] == ["dc1/c1 revoked", "dc1/c1 active"]


@pytest.mark.nightly
@pytest.mark.parametrize("operator", ["s1", "gw2"])
@starts_from(only_primary)
def test_the_leader_of_two_servers_is_revoked_without_losing_the_quorum(
    federation: Federation, operator: str
) -> None:
    t1, _, t2 = federation.add_datacenter("dc2", t1="server", gw2="gateway", t2="server")
    assert federation.leader("dc2") is t1
    report = federation[operator].run("machines revoke dc2/t1")
    for secret in ("All global tokens", "The gossip key", "the mesh's CA"):
        assert secret in report
    t2.put("/v1/kv/a")
    assert [row["Node"] for row in t2.get("/v1/operator/raft/configuration")["Servers"]] == ["t2"]
    federation.until(lambda: t2.status() and federation["s1"].status(), 30)


def test_a_machine_that_its_datacenter_needs_is_revoked_only_by_force(
    federation: Federation,
) -> None:
    s1, gateway = federation.add_datacenter("dc1", s1="server", gw1="gateway")
    assert "no machine 'dc1/web' is listed" in s1.try_run("machines revoke web").output
    assert "last server of dc1" in gateway.try_run("machines revoke s1").output
    assert "no other working gateway" in s1.try_run("machines revoke gw1").output
    s1.run("operator autopilot set-config -cleanup-dead-servers=false")
    _, s3 = federation.add_datacenter("dc1", s2="server", s3="server")
    s3.power_off()
    federation.sleep(2)
    assert "lose its quorum" in s1.try_run("machines revoke s2").output
    assert "revoked" not in s1.run("machines list")
    s1.run("machines revoke s3")
    s1.run("machines revoke -force gw1")
    federation.until(lambda: nodes(s1) == {"s1", "s2"}, 3)


@starts_from(server_and_client)
def test_a_revocation_is_completed_although_it_ends_the_callers_connection(
    federation: Federation,
) -> None:
    s1, c1 = federation.of("dc1")
    assert "run this on another machine" in c1.try_run("machines revoke c1").output
    assert "dc1/c1 active" in states(s1)
    federation.add_datacenter("dc1", s2="server")  # commits then take time
    c1.try_run("machines revoke -force -wait 1s c1")
    assert "dc1/c1 revoked" in states(s1)


@starts_from(server_and_client)
def test_a_replaced_machine_stays_out_after_a_restore(federation: Federation) -> None:
    s1, c1 = federation.of("dc1")
    thief = Thief(c1)
    snapshot = federation.snapshot("dc1")
    c1.lose_disk()
    federation.until(lambda: "failed" in s1.run("members"))
    federation.join(c1)
    s1.run(f"snapshot restore {snapshot}")
    assert not [*thief.valid_tokens(s1), *thief.attack(s1)]
    assert states(s1) == ["dc1/c1 replaced", "dc1/c1 active", "dc1/s1 active"]
    federation.until(lambda: c1.dig("s1.node.consul") == [s1.address], 5)
