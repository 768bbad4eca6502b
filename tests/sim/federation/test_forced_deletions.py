"""What a lost primary has deleted stays deleted when it returns, or else fails the status until a review."""

from typing import Any

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.shared_keys import await_keys, keys_at, share, write

CONFLICTS = "/v1/operator/federation/conflicts?dc=dc1"


def lose_secondary(federation: Federation) -> None:
    federation.sleep(3)
    federation["t1"].power_off()


def force_promotion(federation: Federation) -> None:
    federation["s1"].power_off()
    federation["t1"].power_on()
    federation.until(lambda: federation.promote("dc2", force=True))


def await_return(federation: Federation) -> list[Any]:
    """Returns the conflicts of dc1, once it copies from dc2."""
    s1 = federation["s1"]
    token = federation["t1"].put("/v1/acl/token", {})
    s1.power_on()
    federation.until(lambda: s1.http("GET", "/v1/acl/token/self?stale", token=token["SecretID"]))
    federation.sleep(10)
    return s1.get(CONFLICTS)


@starts_from(two_datacenters)
def test_deleted_access_stays_away_and_a_deleted_key_needs_a_review(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    leaked = s1.put("/v1/acl/token", {})
    s1.run("intention create web db")
    write(s1, {"prices/apple": "3", "prices/pear": "4"})
    share(s1)
    lose_secondary(federation)
    s1.run(f"acl token delete -id {leaked['AccessorID']}")
    s1.run("intention delete web db")
    s1.run("kv delete prices/pear")
    force_promotion(federation)
    write(t1, {"prices/plum": "5"})

    conflicts = await_return(federation)

    for server in (s1, t1):
        assert server.http("GET", "/v1/acl/token/self", token=leaked["SecretID"]).status == 403
        assert server.get("/v1/connect/intentions") == []
        status = server.status()
        assert not status
        assert "proconsul federation conflicts -datacenter dc1" in status.output
    assert [(row["Kind"], row["Name"]) for row in conflicts] == [("shared-keys", "prices/pear")]
    assert keys_at(s1) == keys_at(t1)
    assert "name the former primary with -datacenter" in t1.run("federation conflicts")
    discarded = t1.run("federation conflicts -datacenter dc1 -discard")
    assert "prices/pear" in discarded
    assert "Conflicts discarded: 1" in discarded
    federation.until(lambda: s1.status() and t1.status(), 30)


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_promotion_that_has_lost_only_deletions_of_access_needs_no_review(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.run("intention create web db")
    write(s1, {"prices/apple": "3"})
    share(s1)
    lose_secondary(federation)
    s1.run("intention delete web db")
    force_promotion(federation)
    write(t1, {"prices/plum": "5"})
    assert await_return(federation) == []
    assert "Federation.RepeatDeletions" in t1.run("federation history -format json")
    await_keys(s1, {"prices/apple": "3", "prices/plum": "5"})
    federation.until(lambda: s1.status() and t1.status(), 30)


@pytest.mark.ci
@pytest.mark.parametrize("access", ["keep", "restore"])
@starts_from(two_datacenters)
def test_only_a_restore_of_access_cancels_a_deletion_and_none_ends_a_review(
    federation: Federation, access: str
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.run("intention create web db")
    federation.sleep(3)
    snapshots = {site: federation.snapshot(site) for site in ("dc1", "dc2")}
    lose_secondary(federation)
    s1.run("intention delete web db")
    s1.run("intention create -deny api db")
    force_promotion(federation)
    t1.run(f"snapshot restore -access={access} {snapshots['dc2']}")
    conflicts = await_return(federation)
    assert len(t1.get("/v1/connect/intentions")) == (access == "restore")
    assert len(conflicts) == 1 + (access == "restore")
    s1.run(f"snapshot restore -access={access} {snapshots['dc1']}")
    federation.sleep(10)
    assert s1.get(CONFLICTS) == conflicts


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_former_primary_that_is_rebuilt_from_a_snapshot_deletes_nothing(
    federation: Federation,
) -> None:
    """The source was allowed again after the snapshot, so the deletion in its journal is outdated."""
    s1 = federation["s1"]
    t1 = federation["t1"]
    entry = {"Kind": "service-intentions", "Name": "db"}
    allowing = entry | {"Sources": [{"Name": "web", "Action": "allow"}]}
    s1.put("/v1/config", allowing)
    s1.run("intention delete web db")
    snapshot = federation.snapshot("dc1")
    s1.put("/v1/config", allowing)
    lose_secondary(federation)
    force_promotion(federation)
    s1.lose_disk()
    federation.rebuild(s1, snapshot)
    assert "service-intentions/db" in [row["Name"] for row in await_return(federation)]
    assert t1.run("intention check web db").strip() == "Allowed"
