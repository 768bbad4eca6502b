"""Machines regain lost tokens by their keys, and deleted ones stay invalid."""

import asyncio
import json
import re

import pytest

from proconsul.domain.federation.sync import RowKind
from proconsul.federation.sync import publisher
from proconsul.federation.sync.acl_plan import AclPlanner
from proconsul.federation.sync.acl_rows import AclReader
from proconsul.federation.sync.plan import TreeDifference
from proconsul.federation.sync.source import UnitSource
from proconsul.federation.sync.tree import empty_tree
from proconsul.federation.sync.views import SiteView
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import run_to_completion
from tests.sim.federation.layouts import (
    hub_and_branch,
    one_server,
    only_primary,
    server_and_client,
    starts_from,
    two_datacenters,
)
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.services import Service


def secrets(machine: Machine) -> dict[str, str]:
    return json.loads((machine.data / "machine-tokens.json").read_text())["secrets"]


def accepts(machine: Machine, *tokens: str) -> bool:
    return all(machine.http("GET", "/v1/agent/services", token=token) for token in tokens)


def delete(machine: Machine, secret: str) -> None:
    machine.run(f"acl token delete -id {machine.get('/v1/acl/token/self', secret)['AccessorID']}")


@pytest.mark.nightly
@starts_from(only_primary)
def test_dc2_keeps_working_after_a_snapshot_from_before_it_joined(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    s1.run("intention create web api")
    snapshot = federation.snapshot("dc1")
    t1, _, c2, off = dc2 = federation.add_datacenter(
        "dc2", t1="server", gw2="gateway", c2="client", off="client"
    )
    issued = [secret for machine in dc2 for secret in secrets(machine).values()]
    off.power_off()

    s1.run(f"snapshot restore -access=restore {snapshot}")
    for _ in range(25):
        assert c2.dig("t1.node.consul") == [t1.address]
        federation.sleep(0.2)
    assert accepts(s1, *issued)
    off.power_on()
    assert c2.dig("s1.node.dc1.consul") == [s1.address]
    web = Service(s1, "web", ["api.dc2"])
    api = Service(c2, "api")
    federation.until(lambda: s1.status() and t1.status() and web.calls(api), 30)
    s1.run("intention create -replace -deny web api")
    federation.until(lambda: not web.calls(api), 5)


@starts_from(two_datacenters)
def test_a_secondary_keeps_the_tokens_that_a_restored_primary_has_lost(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    policy = s1.put("/v1/acl/policy", {"Name": "large", "Rules": "#" * 2000})
    deleted = s1.put("/v1/acl/token", {})
    snapshot = federation.snapshot("dc1")
    s1.run(f"acl policy delete -id {policy['ID']}")
    s1.run(f"acl token delete -id {deleted['AccessorID']}")
    c2 = federation.add("dc2", "c2", "client")
    issued = secrets(c2).values()
    c2.power_off()  # so that it does not claim them itself
    since = len(federation.journal.lines)
    monkeypatch.setattr(
        publisher, "RESPONSE_BYTES", 1000
    )  # The difference takes several responses.
    s1.run(f"snapshot restore -access=restore {snapshot}")
    federation.until(
        lambda: accepts(s1, *issued) and accepts(federation["t1"], deleted["SecretID"]), 20
    )
    assert not [line for line in federation.journal.lines[since:] if "acl: deleted rows" in line]


@pytest.mark.ci
@pytest.mark.parametrize("has_file", [True, False])
@starts_from(one_server)
def test_a_gateway_that_was_off_during_a_restore_regains_its_tokens_and_their_policy(
    federation: Federation, *, has_file: bool
) -> None:
    (s1,) = federation.of("dc1")
    snapshot = federation.snapshot("dc1")
    gateway = federation.add("dc1", "gw1", "gateway")
    issued = secrets(gateway)
    gateway.power_off()
    if not has_file:  # as after an upgrade
        (gateway.data / "machine-tokens.json").unlink()
    s1.run(f"snapshot restore {snapshot}")
    assert not accepts(s1, issued["gateway"])
    gateway.power_on()
    federation.until(gateway.is_ready, 20)
    assert secrets(gateway) == issued
    assert gateway.dig("s1.node.consul") == [s1.address]


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_machine_regains_the_tokens_that_a_forced_promotion_has_lost(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    federation.until(lambda: s1.try_run("tls ca status"))
    t1.power_off()
    c1 = federation.add("dc1", "c1", "client")
    issued = secrets(c1)
    s1.power_off()
    t1.power_on()
    federation.until(lambda: federation.promote("dc2", force=True))
    s1.power_on()
    federation.until(lambda: accepts(t1, *issued.values()))
    federation.until(lambda: c1.dig("t1.node.dc2.consul") == [t1.address], 10)


@starts_from(two_datacenters)
def test_a_deleted_token_is_replaced_and_no_restore_brings_it_back(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    (t1,) = federation.of("dc2")
    snapshot = federation.snapshot("dc1")
    old = secrets(t1)
    for secret in old.values():
        delete(s1, secret)
    federation.until(
        lambda: accepts(t1, *secrets(t1).values()) and accepts(s1, *secrets(t1).values()), 20
    )
    assert t1.dig("t1.node.consul") == [t1.address]

    remedy = re.findall(
        r"`proconsul (acl token read -id \S+)`", "\n".join(federation.journal.lines)
    )[-1]
    (t1.config / "tokens/gateway").write_text(re.findall(r"SecretID: +(\S+)", s1.run(remedy))[0])
    t1.power_off()
    t1.power_on()
    federation.until(t1.status)
    s1.run(f"snapshot restore {snapshot}")
    assert not any(accepts(s1, secret) for secret in old.values())
    federation.until(lambda: accepts(s1, *secrets(t1).values()) and t1.status(), 30)
    assert not any(accepts(server, secret) for secret in old.values() for server in (s1, t1))
    assert b"revoked token" in s1.http("PUT", "/v1/acl/token", {"SecretID": old["dns"]}).body


@starts_from(server_and_client)
def test_a_token_that_an_operator_has_set_is_neither_created_nor_replaced(
    federation: Federation,
) -> None:
    s1, c1 = federation.of("dc1")
    secret = s1.put("/v1/acl/token", {})["SecretID"]
    c1.run(f"acl set-agent-token dns {secret}")
    delete(s1, secret)
    c1.restart()
    federation.sleep(15)
    assert c1.agent.tokens.dns == secret
    assert not accepts(s1, secret)


@starts_from(only_primary)
def test_no_restore_reopens_an_invitation(federation: Federation) -> None:
    (s1,) = federation.of("dc1")
    used, revoked = (federation.invite("dc1", f"-role client -ttl {ttl}") for ttl in ("1h", "2h"))
    removed = federation.invite("dc2", "-ttl 3h")
    snapshot = federation.snapshot("dc1")
    federation.join(federation.machine("dc1", "c1", "client"), used)
    s1.run(f"federation revoke {s1.get('/v1/operator/federation/invitations')[1]['ID']}")
    s1.run("federation remove dc2")
    federation.invite("dc2")
    s1.run(f"snapshot restore {snapshot}")
    late = federation.machine("dc1", "c2", "client")
    assert "used up" in late.set_up(f"-join {used}").output
    assert "was revoked" in late.set_up(f"-join {revoked}").output
    assert (
        "was removed" in federation.machine("dc2", "t1", "server").set_up(f"-join {removed}").output
    )


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_server_does_not_keep_watching_its_tokens_in_a_deposed_primary(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    federation.until(lambda: s1.try_run("tls ca status"))
    t1.power_off()
    u1 = federation.add("dc3", "u1", "server,gateway")
    federation.sleep(5)
    federation.cut_link("dc1", "dc2")
    t1.power_on()
    federation.until(lambda: federation.promote("dc2", force=True))
    federation.until(lambda: accepts(t1, *secrets(u1).values()), 30)


@starts_from(two_datacenters)
def test_the_lost_token_of_a_machine_is_not_deleted_early(federation: Federation) -> None:
    t1 = federation["t1"]
    ordinary = federation["s1"].put("/v1/acl/token", {})
    federation.until(lambda: accepts(t1, ordinary["SecretID"]))
    context = server_of(t1).context

    async def deleted_if_the_primary_has_no_tokens() -> set[str]:
        source = UnitSource(context.store, AclReader(context, serves_branches=False))
        state = await source.refresh()
        view = SiteView(None, asyncio.Lock())
        kinds = RowKind.TOKENS, RowKind.LIVE_TOKENS
        local = {kind: (await view.tree(kind, state, None)).tree for kind in kinds}
        difference = TreeDifference(local, {RowKind.LIVE_TOKENS: empty_tree(SortedRows())})
        plan = run_to_completion(AclPlanner(context).plan_urgent(difference))
        return {accessor for command in plan.commands for accessor in command.deleted}

    deleted = t1.wait(deleted_if_the_primary_has_no_tokens(), unit="agent")
    assert ordinary["AccessorID"] in deleted
    assert t1.get("/v1/acl/token/self", secrets(t1)["agent"])["AccessorID"] not in deleted


@starts_from(hub_and_branch)
def test_the_gateway_of_a_branch_gets_its_token_after_an_enrolment_with_a_new_key(
    federation: Federation,
) -> None:
    """The agent still has the gateway's registration, with the token of the old key."""
    s1, t1 = federation.machines.values()
    old = secrets(t1)["gateway"]
    t1.power_off()
    s1.try_run("machines revoke -force -wait 1s dc2/t1")
    assert t1.set_up(f"-force -join {federation.invite('dc2', '-role server -role gateway')}")
    federation.until(s1.status)
    assert not accepts(t1, old)
