"""A snapshot from before a change of the mesh's root rewinds no trust, and costs no call.

See docs/design/certificates.md.
"""

import json
from collections.abc import Callable
from copy import replace
from pathlib import Path

import pytest

from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.pki.agent_ca import new_key
from proconsul.pki.certificates import authorities_of, facts_of
from tests.sim.federation.layouts import server_and_client, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service

HANDOVER_S = 60
"""A new root is published for 10 s, and agents then renew their leaves within 30 s."""


def separate_gateways(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server", gw1="gateway")
    federation.add_datacenter("dc2", t1="server", gw2="gateway")


def promotion(federation: Federation) -> None:
    federation.until(lambda: federation.promote("dc2"))


def rotation(federation: Federation) -> None:
    server = federation.server()
    path = "/v1/connect/ca/configuration"
    config = server.get(path)["Config"] | {"PrivateKey": new_key(), "RootCert": ""}
    server.put(path, {"Provider": "consul", "Config": config})


def two_rotations(federation: Federation) -> None:
    """Cross-signing would hide the loss of a single root."""
    rotation(federation)
    federation.sleep(40)
    rotation(federation)


def pruned_rotation(federation: Federation) -> None:
    rotation(federation)
    federation.sleep(40)
    for name in ("dc1", "dc2"):
        server = federation.server(name)
        authority = CertificateAuthority(server.agent.core.server.context)
        server.wait(authority.set_roots([authority.active_root()]), unit="agent")


def restore(server: Machine, snapshot: Path) -> None:
    server.run(f"snapshot restore -access=restore {snapshot}")


def rebuild(server: Machine, snapshot: Path) -> None:
    server.lose_disk()
    server.federation.rebuild(server, snapshot)


def roots_of(machine: Machine) -> dict[str, bool]:
    """Returns for the key ID of each trusted root whether it is active."""
    roots = machine.federation.until(lambda: machine.get("/v1/connect/ca/roots"))["Roots"]
    return {facts_of(root["RootCert"]).subject_key_id: root["Active"] for root in roots}


@pytest.mark.parametrize(
    ("change", "recover", "name"),
    [
        pytest.param(
            change,
            recover,
            name,
            marks=pytest.mark.ci if (change, name) == (promotion, "dc2") else pytest.mark.nightly,
        )
        for change in (promotion, two_rotations, pruned_rotation)
        for recover in (restore, rebuild)
        for name in ("dc1", "dc2")
    ],
)
@starts_from(separate_gateways)
def test_an_earlier_snapshot_costs_no_call(
    federation: Federation,
    change: Callable[[Federation], None],
    recover: Callable[[Machine, Path], None],
    name: str,
) -> None:
    web = Service(federation["gw1"], "web", ["api.dc2"])
    api = Service(federation["gw2"], "api", ["web.dc1"])
    federation.server().run("intention create * *")
    federation.until(lambda: web.calls(api) and api.calls(web))
    server = federation.server(name)
    snapshot = federation.snapshot(name)
    (first,) = roots_of(server)
    change(federation)
    federation.sleep(HANDOVER_S)
    before = roots_of(server)

    recover(server, snapshot)
    started = federation.now
    failed_at = []
    while (elapsed_s := federation.now - started) < HANDOVER_S:
        if not (web.calls(api) and api.calls(web)):
            failed_at.append(elapsed_s)
        federation.sleep(min(0.02 + elapsed_s / 8, 1))

    assert not failed_at
    after = roots_of(server)
    assert after.keys() >= before.keys()
    assert after.get(first) is before.get(first)
    assert after == before or (recover, name) == (rebuild, federation.primary)
    leaf = server.get("/v1/agent/connect/ca/leaf/new")["CertPEM"]
    assert any(map(after.get, authorities_of(leaf)))


@pytest.mark.parametrize("loses_state", [False, True])
@starts_from(server_and_client)
def test_a_replaced_root_does_not_become_active_again(
    federation: Federation, loses_state: bool
) -> None:
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    (first,) = roots_of(s1)
    rotation(federation)
    federation.sleep(1)
    before = roots_of(s1)
    if loses_state:
        s1.lose_state()
        federation.rebuild(s1, snapshot)
    else:
        restore(s1, snapshot)
    assert roots_of(s1).keys() >= before.keys()
    assert not roots_of(s1)[first]


@pytest.mark.nightly
@starts_from(separate_gateways)
def test_a_quorum_that_is_recovered_from_an_old_log_keeps_the_roots(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    (first,) = roots_of(s1)
    image = s1.save_disk()
    rotation(federation)
    federation.sleep(5)
    before = roots_of(s1)
    s1.return_disk(image, by_block=True)
    (s1.data / "raft/peers.json").write_text(json.dumps([f"{s1.address}:8300"]))
    s1.power_on()
    federation.sleep(40)
    assert roots_of(s1).keys() > before.keys()
    assert not roots_of(t1)[first]


@starts_from(server_and_client)
def test_a_primary_refutes_other_roots_once_its_recovery_is_over(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.mesh.ca.recorded.ADOPTION_S", 1.0)
    s1 = federation["s1"]
    federation.sleep(5)
    (s1.data / "raft/peers.json").write_text(json.dumps([f"{s1.address}:8300"]))
    s1.restart()
    federation.sleep(8)
    context = s1.agent.core.server.context
    own = context.membership.current.mesh
    assert own.version * 1000 > context.recovered_ms > 0

    root = replace(own.roots[0], id="forged")
    forged = replace(own, version=own.version + 1, active_id=root.id, roots=(root,))
    s1.wait(context.membership.commit(forged), unit="agent")
    federation.sleep(1)
    assert context.membership.current.mesh.roots == own.roots


@pytest.mark.nightly
@pytest.mark.parametrize("away_s", [10, 70])
@starts_from(separate_gateways)
def test_a_primary_that_is_rebuilt_alone_learns_the_roots_at_the_first_contact(
    federation: Federation, away_s: int
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    snapshot = federation.snapshot("dc1")
    (first,) = roots_of(s1)
    rotation(federation)
    federation.sleep(5)
    before = roots_of(s1)
    t1.power_off()
    rebuild(s1, snapshot)
    federation.sleep(away_s)
    t1.power_on()
    federation.sleep(30)
    assert roots_of(s1).keys() > before.keys()
    assert roots_of(s1) == roots_of(t1)
    assert not roots_of(s1)[first]
