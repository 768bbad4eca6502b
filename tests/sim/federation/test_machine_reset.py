"""`reset` takes a machine out, keeps its data, and refuses if others need the machine."""

import json
import re
from copy import replace
from typing import Any

import pytest

from proconsul.agent.retirement import _give_up_vote
from proconsul.domain.enrolment.retirement import RetirementResult, RetireRequest
from proconsul.interfaces.http import machines
from tests.sim.federation.layouts import (
    client_in_secondary,
    hub_and_branch,
    server_and_client,
    starts_from,
    three_servers,
    two_datacenters,
)
from tests.support.simulation.commands import run_command
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService
from tests.support.simulation.thief import Thief


def refusal(machine: Machine, command: str = "reset -yes") -> str:
    result = machine.as_root(command)
    assert (result.status, "Nothing was changed" in result.output) == (1, True), result.output
    assert not list(machine.directory.rglob("set-aside-*"))
    return result.output


def reset(machine: Machine, options: str = "") -> str:
    """Returns the command that revokes the machine."""
    result = machine.as_root(f"reset -yes -format=json {options}")
    assert result, result.output
    machine.stop(*machine.units)
    machine.units.clear()
    return str(json.loads(result.stdout)["Revoke"]).removeprefix("proconsul ")


@starts_from(server_and_client)
def test_a_machine_keeps_its_files_and_rejoins_under_another_name(federation: Federation) -> None:
    s1, c1 = federation.machines.values()
    AddedService(c1, "web", ["api.dc1"])
    assert "would lose the last server of dc1" in refusal(s1)
    assert "add -yes" in refusal(c1, "reset")
    assert "Move the content of" in c1.as_root("reset -dry-run").output
    assert f"`proconsul reset -dir {c1.directory}`" in c1.as_root("setup -node c9").output
    files = {path.relative_to(c1.config): path.read_bytes() for path in c1.config.rglob("*.*")}
    node_id = (c1.data / "node-id").read_text()
    thief = Thief(c1)
    assert thief.valid_tokens(s1)
    assert reset(c1) == ""
    (config,) = c1.config.iterdir()
    (data,) = c1.data.iterdir()
    assert {name: (config / name).read_bytes() for name in files} == files
    assert (data / "node-id").read_text() == node_id
    assert not (c1.directory / "hosts").exists()
    assert "has no agent" in c1.as_root("status").output
    assert not thief.valid_tokens(s1)
    assert not list(thief.attack(s1))
    assert re.search(r"c1 +client +retired", s1.run("machines list"))
    assert s1.get("/v1/agent/connect/ca/anchors")["Cutoffs"] == 0
    c1.name = "c9"
    federation.join(c1)
    federation.until(c1.is_ready)
    federation.until(s1.status)
    assert "web" not in c1.as_root("status").output
    assert (data / "node-id").read_text() == node_id


@starts_from(three_servers)
def test_a_server_stays_while_the_others_need_its_vote(federation: Federation) -> None:
    s1, s2, s3 = federation.machines.values()
    s3.stop("agent")
    assert "dc1 would lose its quorum: first start s3" in refusal(s2)
    assert "cannot tell whether others need it" in refusal(s3)
    s3.start("agent")
    federation.sleep(15)
    assert reset(s2) == ""
    assert re.findall(r"^s\d", s1.run("operator raft list-peers"), re.MULTILINE) == ["s1", "s3"]
    s1.run("kv put after reset")


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_machine_that_reaches_no_server_names_the_command_that_revokes_it(
    federation: Federation,
) -> None:
    s1, c1 = federation.machines.values()
    thief = Thief(c1)
    federation.cut([c1], [s1])
    revocation = reset(c1)
    assert re.fullmatch(r"machines revoke -keep-connections -key \w{16} dc1/c1", revocation)
    assert thief.valid_tokens(s1)
    s1.run(revocation)
    assert not thief.valid_tokens(s1)


@pytest.mark.ci
@pytest.mark.parametrize(("name", "is_fenced"), [("c1", True), ("s1", True), ("c1", False)])
@starts_from(server_and_client)
def test_a_copy_gives_up_nothing(federation: Federation, name: str, is_fenced: bool) -> None:
    original = federation[name]
    thief = Thief(original)
    copy = original.clone()
    if not is_fenced:
        original.power_off()
        federation.sleep(60)
    copy.power_on()
    federation.sleep(20)
    assert (copy.data / "fenced").exists() == is_fenced
    assert bool(reset(copy)) != is_fenced
    assert thief.valid_tokens(federation["s1"]) == list(thief.tokens)


@pytest.mark.ci
@pytest.mark.parametrize("has_managed_ca", [True, False])
@starts_from(three_servers)
def test_of_two_servers_that_are_reset_together_one_stays(
    federation: Federation, monkeypatch: pytest.MonkeyPatch, has_managed_ca: bool
) -> None:
    s1, s2, s3 = federation.machines.values()
    reset(s3)

    async def with_own_ca(core: Any, config: Any, request: RetireRequest) -> RetirementResult:
        return await _give_up_vote(core, config, replace(request, token=federation.token))

    if not has_managed_ca:
        monkeypatch.setattr(machines, "request_retirement", with_own_ca)
    commands = [
        each.spawn(run_command(["reset", "-yes", "-dir", str(each.directory)], ""))
        for each in (s1, s2)
    ]
    federation.until(lambda: all(command.done() for command in commands))
    (survivor,) = (each for each in (s1, s2) if not list(each.directory.rglob("set-aside-*")))
    federation.until(lambda: survivor.try_run("kv put after reset"))


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_machine_of_a_branch_stays_retired_after_a_restore(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    till = federation.add("dc2", "till", "client")
    thief = Thief(till)
    federation.until(lambda: thief.valid_tokens(t1))
    snapshot = federation.snapshot("dc2")
    assert reset(till) == ""
    t1.run(f"snapshot restore -access=restore {snapshot}")
    assert not thief.valid_tokens(t1)
    assert reset(t1) == "federation remove -keep-connections dc2"
    assert re.findall(r"(\w+) +\S+ +retired", s1.run("machines list")) == ["t1", "till"]
    s1.run("federation remove -keep-connections dc2")


@pytest.mark.ci
@starts_from(client_in_secondary)
def test_the_primary_stays_and_so_does_the_server_of_a_client(federation: Federation) -> None:
    assert "dc2 would lose the primary" in refusal(federation["s1"])
    assert "c2 would lose the last server of dc2" in refusal(federation["t1"])


@pytest.mark.ci
@starts_from(two_datacenters)
def test_the_only_machine_of_a_site_names_the_removal_of_that_site(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    s2 = federation.add("dc1", "s2", "server")
    federation.until(lambda: federation.has_all_voters("dc1"))
    assert "dc1 has no other working gateway" in refusal(s1)
    assert reset(s2) == ""
    thief = Thief(t1)
    revocation = reset(t1)
    assert not thief.valid_tokens(s1)
    assert revocation == "federation remove -keep-connections dc2"
    s1.run(revocation)
    assert reset(s1) == ""


@pytest.mark.ci
@starts_from(three_servers)
def test_the_first_server_says_that_it_takes_the_management_token_along(
    federation: Federation,
) -> None:
    s1, s2, _ = federation.machines.values()
    assert "run `proconsul acl recover` on a server" in s1.as_root("reset -yes").output
    assert s2.as_root("acl recover")
