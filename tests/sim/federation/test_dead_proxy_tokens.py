"""A sidecar whose token is deleted still gets denials, and `mesh why` and `federation status` report it."""

import json
import shutil
from typing import Any

import pytest

from tests.sim.federation.layouts import starts_from
from tests.sim.federation.test_site_findings import token_with
from tests.support.simulation.federation import Federation
from tests.support.simulation.forger import HeldCall, stolen_leaf
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService, Service

CALL = "mesh why -format json web till.dc2"
NODES = 'node_prefix "" { policy = "read" }\n'
ENDS = 'service_prefix "" { policy = "read" intentions = "read" }\n'


def calls_with_a_shop(federation: Federation) -> None:
    """The hub's web and the shop's till call each other. The hub's db is on a client."""
    s1, c1 = federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    (t1,) = federation.add_branch("dc2", t1="server,gateway")
    AddedService(c1, "db")
    AddedService(t1, "printer")
    AddedService(t1, "till", ["web.dc1"])
    AddedService(s1, "web", ["till.dc2", "db.dc1"])
    for sides in "web till", "web db", "dc:dc2/till web":
        s1.run(f"intention create {sides}")
    federation.until(lambda: s1.try_run(CALL) and s1.try_run("mesh why web db"))


def delete_token(machine: Machine, service: str) -> None:
    secret = (machine.config / f"tokens/service-{service}").read_text().strip()
    machine.run(f"acl token delete -id {machine.get('/v1/acl/token/self', secret)['AccessorID']}")
    hub = machine.federation["s1"]
    machine.federation.until(lambda: f"'{service}-sidecar-proxy'" in hub.status().output)
    machine.federation.sleep(2)


def problem(machine: Machine, command: str, token: str | None = None) -> Any:
    return json.loads(machine.try_run(command, token=token).stdout)["Problem"]


@pytest.mark.ci
@starts_from(calls_with_a_shop)
def test_the_hub_doubts_calls_to_and_from_a_shops_proxy_until_it_has_a_new_token(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    delete_token(federation["t1"], "till")
    reverse = "mesh why -format json -datacenter dc2 till web"
    for command, hop in (CALL, "destination"), (reverse, "source"):
        found = problem(s1, command)
        assert (found["Hop"], found["Cause"], found["Verdict"]) == (hop, "proxy-token", "unknown")
        assert "the token of till-sidecar-proxy on t1 is unknown" in found["Reason"]
        assert found["Remedy"].startswith("on t1, repeat `proconsul services add till`")
    AddedService(federation["t1"], "till", ["web.dc1"])
    federation.until(lambda: s1.try_run(CALL), 30)


@starts_from(calls_with_a_shop)
def test_a_dead_token_on_another_machine_of_the_same_datacenter_counts(
    federation: Federation,
) -> None:
    delete_token(federation["c1"], "db")
    assert problem(federation["s1"], "mesh why -format json web db")["Cause"] == "proxy-token"


@starts_from(calls_with_a_shop)
def test_the_dead_token_of_another_proxy_on_that_machine_does_not_count(
    federation: Federation,
) -> None:
    delete_token(federation["t1"], "printer")
    assert problem(federation["s1"], CALL) is None


@starts_from(calls_with_a_shop)
def test_a_token_learns_no_more_than_federation_status_shows_it(federation: Federation) -> None:
    s1 = federation["s1"]
    reader = token_with(s1, "reader", NODES + ENDS)
    rules = NODES + ENDS + 'operator = "read"\nservice "printer" { policy = "deny" }'
    operator = token_with(s1, "operator", rules)
    federation.until(lambda: s1.try_run(CALL, token=reader) and s1.try_run(CALL, token=operator))
    delete_token(federation["t1"], "printer")
    assert problem(s1, CALL, reader) is None
    output = s1.try_run(CALL, token=operator).output
    assert "a proxy on t1, which may be till-sidecar-proxy," in output
    assert "printer" not in output


@pytest.mark.parametrize(
    ("machine", "source"), [pytest.param("c1", "job", marks=pytest.mark.ci), ("t1", "dc:dc2/job")]
)
@starts_from(calls_with_a_shop)
def test_a_denial_reaches_a_sidecar_without_a_token_on_a_client_and_in_a_branch(
    federation: Federation, machine: str, source: str
) -> None:
    s1 = federation["s1"]
    host = federation[machine]
    called = AddedService(host, "vault")
    leaf = stolen_leaf(AddedService(host, "job"))
    delete_token(host, "vault")
    for restarts in (False, True):
        if restarts:
            host.restart("agent")
        s1.run(f"intention create {source} vault")
        held = federation.until(lambda: HeldCall(leaf, called), 30)
        s1.run(f"intention delete -wait 10s {source} vault")
        federation.sleep(2)
        assert not any([held, HeldCall(leaf, called)])


def test_a_server_that_has_not_caught_up_takes_no_listener_from_a_sidecar(
    federation: Federation,
) -> None:
    s1, s2 = federation.add_datacenter("dc1", s1="server,gateway", s2="server")
    called = Service(s2, "vault")
    # Like a pod's, this token is in no registration, so only the state can vouch for it.
    identity = {"ServiceIdentities": [{"ServiceName": "vault"}]}
    s2.units["vault"][-1] = s1.put("/v1/acl/token", identity)["SecretID"]
    s2.restart("vault")
    leaf = stolen_leaf(AddedService(s1, "job"))
    s1.run("intention create job vault")
    held = federation.until(lambda: HeldCall(leaf, called), 30)
    s2.stop("agent")
    s1.stop("agent")
    shutil.rmtree(s2.data / "raft")
    s2.start("agent")
    federation.sleep(10)
    assert held
