"""Intentions that name the called site, in a federation of two full members and two branches."""

from collections.abc import Sequence

import pytest

from tests.sim.federation.layouts import starts_from
from tests.support.intention_model import BRANCHES
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService, SharedService

MACHINES = {"dc1": "s1", "dc2": "t1", "shop1": "u1", "shop12": "v1"}
SITES = tuple(MACHINES)
UPSTREAMS = [f"db.{site}" for site in SITES]
EXACT = "/v1/connect/intentions/exact"
CHECK = "/v1/connect/intentions/check"
EU = {"Kind": "datacenter-group", "Name": "eu"}


def members_and_shops(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_datacenter("dc2", t1="server,gateway")
    federation.add_branch("shop1", u1="server,gateway")
    federation.add_branch("shop12", v1="server,gateway")


def added(
    federation: Federation, site: str, name: str, upstreams: Sequence[str] = ()
) -> AddedService:
    options = "" if site in BRANCHES else "-separate"
    return AddedService(federation[MACHINES[site]], name, upstreams, options=options)


def databases(federation: Federation) -> dict[str, AddedService]:
    return {site: added(federation, site, "db") for site in SITES}


def reached(caller: AddedService, called: dict[str, AddedService]) -> set[str]:
    return {site for site, db in called.items() if caller.calls(db, f"db.{site}")}


@pytest.mark.ci
@starts_from(members_and_shops)
def test_a_rule_follows_its_site_and_the_members_of_its_group(federation: Federation) -> None:
    s1 = federation["s1"]
    called = databases(federation)
    web = AddedService(s1, "web", UPSTREAMS)

    def await_reach(*sites: str) -> None:
        federation.until(lambda: reached(web, called) == set(sites))

    s1.put(f"{EXACT}?source=dc:dc1/web&destination=dc:shop1/db", {"Action": "allow"})
    await_reach("shop1")
    s1.put("/v1/config", EU | {"Datacenters": ["dc2"]})
    federation["t1"].put(f"{EXACT}?source=dc:dc1/web&destination=group:eu/db", {"Action": "allow"})
    await_reach("shop1", "dc2")
    s1.put("/v1/config", EU | {"Datacenters": ["shop12"]})
    await_reach("shop1", "shop12")
    rule = s1.get(f"{EXACT}?source=dc:dc1/web&destination=group:eu/db")
    assert rule["CoveredDatacenters"] == ["shop12"]
    s1.put(f"{EXACT}?source=dc:dc1/web&destination=group:eu/db", rule)
    assert s1.http("PUT", f"{EXACT}?source=dc:dc1/web&destination=db", rule).status == 400
    assert s1.get("/v1/connect/intentions/match?by=destination&name=db") == {"db": None}
    assert not s1.http("DELETE", "/v1/config/datacenter-group/eu")

    shop = federation["u1"]
    assert shop.get(f"{CHECK}?source=dc:dc1/web&destination=dc:shop1/db") == {"Allowed": True}
    refusal = shop.http("GET", f"{CHECK}?source=dc:dc1/web&destination=dc:shop12/db")
    assert b"cannot tell for shop12" in refusal.body
    assert "dc:dc1/web => dc:shop1/db" in s1.run("federation remove shop1")
    history = s1.run("federation history")
    assert "destination_group=eu" in history

    snapshot = federation.snapshot("dc1")
    assert s1.http("DELETE", f"{EXACT}?source=dc:dc1/web&destination=dc:shop1/db")
    await_reach("shop12")
    assert "dc:dc1/web => dc:shop1/db" in s1.try_run(f"snapshot restore {snapshot}").output


@pytest.mark.ci
@starts_from(members_and_shops)
def test_a_call_that_fails_over_is_decided_by_the_site_at_which_it_arrives(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    local, remote = (SharedService(federation[name], "db") for name in ("s1", "t1"))
    web = AddedService(s1, "web", ["db"])
    s1.put(f"{EXACT}?source=web&destination=dc:dc1/db", {"Action": "allow"})
    federation.until(lambda: web.calls(local, "db"))
    local.remove()
    federation.sleep(15)
    assert not web.calls(remote, "db")
    s1.put(f"{EXACT}?source=web&destination=dc:dc2/db", {"Action": "allow"})
    federation.until(lambda: web.calls(remote, "db"), 5)


@pytest.mark.nightly
@starts_from(members_and_shops)
def test_a_new_primary_resolves_the_groups_for_branches(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    called = databases(federation)
    web = AddedService(t1, "web", UPSTREAMS)
    s1.run("federation relays dc1 dc2")
    s1.put("/v1/config", EU | {"Datacenters": ["shop1"]})
    s1.put(f"{EXACT}?source=web&destination=group:eu/db", {"Action": "allow"})
    federation.until(lambda: reached(web, called) == {"shop1"})
    federation.until(lambda: t1.try_run("federation promote dc2"))
    federation.sleep(15)
    assert reached(web, called) == {"shop1"}
    t1.put("/v1/config", EU | {"Datacenters": ["*", "shop12"]})
    federation.until(lambda: reached(web, called) == {"dc1", "dc2", "shop12"})


@pytest.mark.ci
@starts_from(members_and_shops)
def test_mesh_why_names_the_rule_by_which_a_lagging_branch_still_decides(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    added(federation, "shop1", "db")
    s1.run("intention create -wait 30s dc:dc1/web db")
    federation.until(lambda: "=> db allows" in s1.try_run("mesh why web db.shop1").output)
    # Replication pauses between rounds, so the last of these writes arrives late.
    for caller in ("one", "two", "three", "four", "web"):
        s1.run(f"intention create -deny dc:dc1/{caller} dc:shop1/db")
    assert "dc:shop1/db allows" not in s1.try_run("mesh why web db.shop1").output
    federation.until(lambda: "dc:shop1/db denies" in s1.try_run("mesh why web db.shop1").output)


@pytest.mark.ci
@starts_from(members_and_shops)
def test_the_remedy_for_an_outranked_denial_closes_only_its_site(federation: Federation) -> None:
    s1 = federation["s1"]
    s1.run("intention create dc:dc1/web db")
    refused = s1.try_run("intention create -deny web dc:shop1/db")
    assert not refused
    s1.run(refused.output.partition("`proconsul ")[2].partition("`")[0])
    allowed = [site for site in SITES if s1.try_run(f"intention check web dc:{site}/db")]
    assert allowed == ["dc1", "dc2", "shop12"]
