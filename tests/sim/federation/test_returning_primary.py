"""A primary's only server returns, and cannot see on its disk that it was replaced."""

from pathlib import Path

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

DENIAL = "PUT", "/v1/connect/intentions/exact?source=web&destination=db", {"Action": "deny"}


def replace_primary(federation: Federation) -> Machine:
    """Powers s1 off, and returns its successor."""
    snapshot = federation.snapshot("dc1")
    federation["s1"].power_off()
    federation.sleep(60)
    new = federation.machine("dc1", "new", "server,gateway")
    federation.rebuild(new, snapshot)
    federation.until(lambda: new.put("/v1/kv/later", b"1"))
    federation.sleep(5)
    return new


def isolate(federation: Federation, server: Machine, *others: Machine) -> None:
    federation.cut([server], others)
    federation.cut(others, [server])


def start(federation: Federation, server: Machine) -> None:
    """Returns as soon as the server leads."""
    server.power_on()
    await_leader(federation, server)


def await_leader(federation: Federation, server: Machine) -> None:
    for _ in range(6000):
        if (leader := server.http("GET", "/v1/status/leader")) and leader.json():
            return
        federation.sleep(0.005)
    pytest.fail("it has not become the leader")


@pytest.mark.parametrize(
    "write",
    [
        "denial",
        *(pytest.param(name, marks=pytest.mark.ci) for name in ("restore", "registration")),
        *(pytest.param(name, marks=pytest.mark.nightly) for name in ("deletion", "invitation")),
    ],
)
@starts_from(two_datacenters)
def test_a_replaced_primary_acknowledges_no_write(federation: Federation, write: str) -> None:
    old = federation["s1"]
    accessor = old.put("/v1/acl/token", {})["AccessorID"]
    request = {
        "denial": DENIAL,
        "registration": ("PUT", "/v1/catalog/register", {"Node": "rds", "Address": "10.9.9.9"}),
        "invitation": (
            "PUT",
            "/v1/operator/federation/invitation",
            {"Datacenter": "dc2", "Roles": ["client"]},
        ),
        "deletion": ("DELETE", f"/v1/acl/token/{accessor}", b""),
        "restore": ("PUT", "/v1/snapshot", Path(federation.snapshot("dc1")).read_bytes()),
    }[write]
    new = replace_primary(federation)
    start(federation, old)
    assert not old.http(*request)
    federation.until(lambda: any(old.data.glob("raft.set-aside-*")))
    assert new.http(*request)


@pytest.mark.parametrize("is_promoted", [False, pytest.param(True, marks=pytest.mark.ci)])
@starts_from(two_datacenters)
def test_a_primary_that_was_only_paused_acknowledges_no_write_that_is_lost(
    federation: Federation, is_promoted: bool
) -> None:
    old = federation["s1"]
    snapshot = federation.snapshot("dc1")
    old.pause()
    federation.sleep(60)
    if is_promoted:
        new = federation["t1"]
        new.run("federation promote -force dc2")
    else:
        new = federation.machine("dc1", "new", "server,gateway")
        federation.rebuild(new, snapshot)
        federation.until(lambda: new.put("/v1/kv/later", b"1"))
    federation.sleep(5)
    old.resume()
    is_acknowledged = bool(old.http(*DENIAL))
    assert is_acknowledged == bool(new.http("GET", DENIAL[1]))


@starts_from(two_datacenters)
def test_a_paused_server_that_was_not_replaced_writes_without_a_long_wait(
    federation: Federation,
) -> None:
    server = federation["s1"]
    server.pause()
    federation.sleep(25)
    server.resume()
    resumed_at = federation.now
    assert server.http(*DENIAL)
    assert federation.now - resumed_at < 3


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_primary_that_was_deposed_by_force_passes_a_denial_on(federation: Federation) -> None:
    old = federation["s1"]
    t1 = federation["t1"]
    old.power_off()
    federation.sleep(60)
    t1.run("federation promote -force dc2")
    start(federation, old)
    federation.until(lambda: old.http(*DENIAL))
    assert t1.get(DENIAL[1])["Action"] == "deny"


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_server_that_reaches_nobody_works_and_later_names_the_data_that_may_be_lost(
    federation: Federation,
) -> None:
    old = federation["s1"]
    isolate(federation, old, replace_primary(federation), federation["t1"])
    start(federation, old)
    assert old.http(*DENIAL)
    federation.heal()
    (kept,) = federation.until(lambda: list(old.data.glob("raft.set-aside-*")))
    federation.sleep(1)
    assert any(kept.name in line and "may be lost" in line for line in federation.journal.lines)


@pytest.mark.ci
@starts_from(two_datacenters)
def test_replaced_servers_that_regain_a_quorum_late_acknowledge_no_write(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s2, s3 = federation.add_datacenter("dc1", s2="server", s3="server")
    s2.power_off()
    federation.until(lambda: s1.put("/v1/kv/only-s1-can-lead", b"1"))
    snapshot = federation.snapshot("dc1")
    s1.power_off()
    s3.power_off()
    federation.sleep(60)
    new = federation.machine("dc1", "new", "server,gateway")
    federation.rebuild(new, snapshot)
    federation.until(lambda: new.put("/v1/kv/later", b"1"))
    isolate(federation, new, s1, s2)  # It is in another LAN, but dc2 is reachable.
    s1.power_on()
    federation.sleep(30)
    s2.power_on()
    await_leader(federation, s1)
    assert not s1.http(*DENIAL)
    federation.until(lambda: any(s1.data.glob("raft.set-aside-*")))
