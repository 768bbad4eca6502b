"""A recovered primary founds no datacenter that may have joined after its snapshot."""

import pytest

from tests.sim.federation.layouts import hub_and_branch, only_primary, starts_from, two_datacenters
from tests.support.simulation.federation import Federation

REFUSAL = "add -servers 1"


@pytest.fixture(autouse=True)
def brief_search(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proconsul.federation.membership.recovery.UNCONFIRMED_S_MAX", 5)


def lose_primary_after(federation: Federation, datacenter: str, *, is_branch: bool = False) -> None:
    """Recovers the primary from a snapshot that lacks the datacenter, which is off."""
    s1 = federation["s1"]
    snapshot = federation.snapshot("dc1")
    add = federation.add_branch if is_branch else federation.add_datacenter
    (late,) = add(datacenter, late="server,gateway")
    late.power_off()
    s1.lose_disk()
    federation.rebuild(s1, snapshot)
    federation.until(s1.is_ready)
    federation.sleep(20)


@pytest.mark.ci
@starts_from(only_primary)
def test_silence_never_proves_that_a_datacenter_is_new(federation: Federation) -> None:
    s1 = federation["s1"]
    lose_primary_after(federation, "dc2")
    assert REFUSAL in s1.try_run("federation invite dc2").output

    t1 = federation.machine("dc3", "u1", "server,gateway")
    federation.join(t1, federation.invite("dc3", "-servers 1"))
    federation.until(t1.status)
    assert REFUSAL in s1.try_run("federation invite dc2").output
    federation.promote("dc3")
    federation.until(lambda: REFUSAL in t1.try_run("federation invite dc2").output, 20)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_branch_cannot_tell_which_datacenters_exist(federation: Federation) -> None:
    lose_primary_after(federation, "dc3", is_branch=True)
    federation.until(lambda: federation["s1"].put("/v1/kv/probe?dc=dc2"))
    federation.sleep(20)
    assert REFUSAL in federation["s1"].try_run("federation invite -branch dc3").output


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_full_member_from_before_the_recovery_ends_the_refusal(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    snapshot = federation.snapshot("dc1")
    t1.power_off()
    s1.lose_state()
    federation.rebuild(s1, snapshot)
    federation.sleep(70)
    assert "contact with dc2" in s1.try_run("federation invite dc3").output
    t1.power_on()
    federation.until(lambda: s1.try_run("federation invite dc3"))
    t1.power_off()
    s1.restart()
    federation.until(lambda: s1.put("/v1/kv/probe"))
    s1.run("federation invite dc4")


@starts_from(only_primary)
def test_an_invitation_from_the_snapshot_founds_no_second_cluster(federation: Federation) -> None:
    s1 = federation["s1"]
    invitation = federation.invite("dc2")
    snapshot = federation.snapshot("dc1")
    t1 = federation.machine("dc2", "t1", "server,gateway")
    federation.join(t1, invitation)
    t1.power_off()
    s1.lose_disk()
    federation.rebuild(s1, snapshot)
    federation.until(s1.is_ready)
    federation.sleep(10)
    result = federation.machine("dc2", "t2", "server").set_up(f"-join {invitation}")
    assert not result
    assert "second cluster" in result.output
