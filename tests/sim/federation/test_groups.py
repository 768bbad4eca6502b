"""Groups of datacenters. `test_group_histories.py` compares them with their members.

See docs/design/branches.md.
"""

import json
from typing import Any
from unittest import mock

import dns.message
import pytest

from proconsul.compat.capabilities import Capability
from proconsul.federation.groups import rows, views
from proconsul.federation.groups.follower import MemberLink
from proconsul.federation.sync import publisher
from tests.sim.federation.layouts import member_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.groups import (
    READ_ALL,
    SILENT,
    Watcher,
    follower_count,
    group_entry,
    index_of,
    instance,
    missing,
    places,
    register,
)
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

pytestmark = starts_from(member_and_branch)

WEB = "/v1/health/service/web?dc=eu"
WITH_BRANCHES = {"AllBranches": True, "BranchServices": ["web"]}


def define(federation: Federation, **fields: Any) -> None:
    """Registers `web` in all datacenters, and waits until all have the group."""
    for name in ("s1", "t1", "u1"):
        register(federation[name])
    federation["s1"].put("/v1/config", group_entry(**fields))
    for name in ("t1", "u1"):
        federation.until(lambda name=name: federation[name].get("/v1/config/datacenter-group/eu"))


def await_places(watcher: Watcher, federation: Federation, *expected: str, within_s: float) -> None:
    def has_them() -> bool:
        assert places(watcher.last.json()) == list(expected)
        return True

    federation.until(has_them, within_s)


def subscriptions(server: Machine) -> int:
    """Returns a gauge that is set every ten seconds."""
    gauges = {row["Name"]: row["Value"] for row in server.get("/v1/agent/metrics")["Gauges"]}
    return next(value for name, value in gauges.items() if name.endswith("streaming.subscriptions"))


def records(machine: Machine, name: str, kind: str) -> list[str]:
    query = dns.message.make_query(name, kind).to_wire(prepend_length=True)
    response = dns.message.from_wire(machine.exchange(8600, query)[2:])
    return sorted(str(record) for found in response.answer for record in found)


def test_a_branch_contributes_only_if_it_is_named_and_only_the_listed_services(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    define(federation)
    register(federation["u1"], "db", "n7")
    assert places(s1.get(WEB)) == ["dc1/n1", "dc2/n1"]
    s1.put("/v1/config", group_entry(Datacenters=["*", "dc3"]))
    assert places(s1.get(WEB)) == ["dc1/n1", "dc2/n1"]
    s1.put("/v1/config", group_entry(Datacenters=["*", "dc3"], BranchServices=["web"]))
    assert places(s1.get(WEB)) == ["dc1/n1", "dc2/n1", "dc3/n1"]
    assert s1.get("/v1/health/service/db?dc=eu") == []
    assert "db" not in s1.run("catalog services -datacenter eu").split()
    assert s1.get("/v1/catalog/node/n7?dc=eu") is None
    checks = s1.get("/v1/health/state/any?dc=eu")
    assert [row["CheckID"] for row in checks if row["Datacenter"] == "dc3"] == ["web"]


def test_a_branch_that_sends_too_much_silences_only_itself(federation: Federation) -> None:
    define(federation, **WITH_BRANCHES)
    s1 = federation["s1"]
    register(federation["u1"], node="n2")
    watcher = Watcher(s1, WEB)
    await_places(watcher, federation, "dc1/n1", "dc2/n1", "dc3/n1", "dc3/n2", within_s=3)
    with mock.patch.object(rows, "BRANCH_BYTES_MAX", 10_000):
        register(federation["u1"], node="n3", Tags=[f"{n:0100}" for n in range(60)])
        await_places(watcher, federation, "dc1/n1", "dc2/n1", "dc3/n1!", "dc3/n2!", within_s=3)
    assert "a branch may contribute at most" in watcher.last.json()[-1]["Checks"][-1]["Output"]


def test_the_copy_of_a_branch_does_not_say_what_other_branches_contribute(
    federation: Federation,
) -> None:
    define(federation, Datacenters=["dc1", "dc2"], **WITH_BRANCHES)
    u1 = federation["u1"]
    copy = u1.get("/v1/config/datacenter-group/eu")
    assert (copy["Datacenters"], "AllBranches" in copy) == (["dc1", "dc2", "dc3"], False)
    assert places(u1.get(WEB)) == ["dc3/n1"]
    federation["s1"].run("intention create branches:till web")
    federation.until(lambda: places(u1.get(WEB)) == ["dc1/n1", "dc2/n1", "dc3/n1"])
    nodes = u1.http("GET", "/v1/catalog/nodes?dc=eu")
    assert (nodes.status, b"Permission denied" in nodes.body) == (403, True)


@pytest.mark.ci
def test_a_silent_member_keeps_critical_instances_until_it_is_removed(
    federation: Federation,
) -> None:
    define(federation)
    s1 = federation["s1"]
    watcher = Watcher(federation["c1"], f"{WEB}&stale")
    await_places(watcher, federation, "dc1/n1", "dc2/n1", within_s=3)
    s1.get("/v1/health/state/critical?dc=eu")
    federation.cut_link("dc1", "dc2")
    await_places(watcher, federation, "dc1/n1", "dc2/n1!", within_s=15)
    assert missing(watcher.last) == ["dc2"]
    began = federation.now
    assert places(s1.get(f"{WEB}&passing")) == ["dc1/n1"]
    assert missing(s1.http("GET", "/v1/health/service/new?dc=eu")) == ["dc2"]
    assert federation.now - began < 0.5
    federation.sleep(1)
    critical = s1.get("/v1/health/state/critical?dc=eu")
    assert {(row["Datacenter"], row["CheckID"]) for row in critical} == {("dc2", SILENT)}
    assert b"a consistent read needs every member" in s1.http("GET", f"{WEB}&consistent").body
    s1.put("/v1/config", group_entry(Name="far", Datacenters=["dc2"]))
    assert b"no member has responded" in s1.http("GET", "/v1/health/service/db?dc=far").body
    s1.try_run("federation remove -force dc2")
    await_places(watcher, federation, "dc1/n1", within_s=3)
    assert missing(watcher.last) == []


@pytest.mark.parametrize("loss", ["deleted", "expired", "policy", "anonymous"])
def test_last_known_rows_end_with_the_permissions_that_fetched_them(
    federation: Federation, loss: str
) -> None:
    """The policy is valid only in dc2, so that the token's permissions in dc1 do not change."""
    define(federation)
    s1 = federation["s1"]
    policy = s1.put("/v1/acl/policy", {"Name": "p", "Rules": READ_ALL, "Datacenters": ["dc2"]})
    links = {"Policies": [{"ID": policy["ID"]}]}
    token = s1.put("/v1/acl/token", links | {"ExpirationTTL": "60s"})
    if loss == "anonymous":
        s1.put("/v1/acl/token/00000000-0000-0000-0000-000000000002", links)
        token = s1.put("/v1/acl/token", {"Local": True})
    other = s1.put("/v1/acl/token", links)["SecretID"]
    federation.until(lambda: s1.get("/v1/health/service/web?dc=dc2", token["SecretID"]))
    watcher = Watcher(s1, WEB, token["SecretID"])
    await_places(watcher, federation, "dc2/n1", within_s=3)
    federation.cut_link("dc1", "dc2")
    await_places(watcher, federation, "dc2/n1!", within_s=15)
    assert s1.get(WEB, other) == []
    if loss == "deleted":
        s1.http("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    elif loss == "expired":
        federation.sleep(60)
    else:
        s1.put(f"/v1/acl/policy/{policy['ID']}", policy | {"Rules": ""})
    assert b"dc2" not in s1.http("GET", WEB, token=token["SecretID"]).body
    federation.until(lambda: b"dc2" not in watcher.last.body, 3)


@pytest.mark.ci
def test_watchers_share_followers_which_end_when_nobody_asks(federation: Federation) -> None:
    define(federation, **WITH_BRANCHES)
    s1 = federation["s1"]
    s1.put("/v1/config", group_entry(Name="all"))
    paths = [
        WEB,
        f"{WEB}&tag=a",
        f"{WEB}&filter=Service.Port==80",
        "/v1/catalog/service/web?dc=all",
    ]
    watchers = [
        Watcher(federation[name], f"{path}&wait=30s") for path in paths for name in ("s1", "c1")
    ]
    federation.until(lambda: all(watcher.responses for watcher in watchers))
    federation.sleep(3)
    assert follower_count(s1) == 3
    with mock.patch.object(MemberLink, "read", autospec=True, side_effect=MemberLink.read) as read:
        register(federation["t1"], node="n2")
        federation.sleep(1)
    assert [call.args[0].name for call in read.call_args_list] == ["dc2"]
    assert [len(watcher.responses) for watcher in watchers] == [2] * 8
    federation.sleep(15)
    before = subscriptions(federation["t1"])
    for watcher in watchers:
        watcher.task.cancel()
    with mock.patch.object(views, "IDLE_S", 2):
        federation.until(lambda: not follower_count(s1), 40)
    federation.until(lambda: subscriptions(federation["t1"]) == before - 1, 30)


def test_invented_names_use_a_bounded_share_and_make_room_again(federation: Federation) -> None:
    define(federation)
    s1 = federation["s1"]
    assert s1.get(WEB)
    server_of(s1).federation_parts.groups.reads.views._memory.limit = 20 * views.VIEW_BYTES_MIN
    statuses = [s1.http("GET", f"/v1/health/service/x{n}?dc=eu", token="").status for n in range(7)]
    assert statuses[:5] == [200] * 5
    assert set(statuses[5:]) != {200}
    assert s1.get("/v1/catalog/nodes?dc=eu")
    federation.until(lambda: follower_count(s1) <= 6, 3)
    assert s1.http("GET", "/v1/health/service/y?dc=eu", token="")


@pytest.mark.ci
def test_an_unknown_index_returns_soon_but_no_client_spins(federation: Federation) -> None:
    define(federation)
    s1 = federation["s1"]
    for path in (WEB, f"{WEB}&cached", f"{WEB}&consistent", "/v1/catalog/services?dc=eu"):
        machine = federation["c1"]
        index = index_of(machine.http("GET", path))
        for sent, least_s, most_s in ((7, 0, 0.5), (index + 10**9, 0.4, 1.1), (index, 3, 4)):
            began = federation.now
            assert index_of(machine.http("GET", f"{path}&index={sent}&wait=3s")) == index
            assert least_s <= federation.now - began <= most_s, (path, sent)
    watcher = Watcher(s1, WEB)
    await_places(watcher, federation, "dc1/n1", "dc2/n1", within_s=1)
    s1.put("/v1/config", group_entry(Datacenters=["dc2", "typo"]))
    await_places(watcher, federation, "dc2/n1", within_s=0.5)
    assert missing(watcher.last) == ["typo"]
    s1.run("config delete -kind datacenter-group -name eu")
    federation.until(lambda: b"no longer a group" in watcher.last.body, 0.5)


@pytest.mark.ci
def test_dns_keeps_equal_nodes_of_two_members_apart(federation: Federation) -> None:
    define(federation)
    c1 = federation["c1"]
    federation["t1"].put(
        "/v1/catalog/register", instance(node="n2", Tags=["v2"]) | {"Address": "fd00::2"}
    )
    targets = [f"1 1 80 {node}.consul." for node in ("n1.node.dc1", "n1.node.dc2", "n2.node.dc2")]
    assert records(c1, "web.service.eu.consul", "SRV") == targets
    assert records(c1, "_web._v2.service.eu.consul", "SRV") == targets[2:]
    assert records(c1, "v2.web.service.eu.consul", "AAAA") == ["fd00::2"]
    assert records(c1, "n2.node.eu.consul", "AAAA") == ["fd00::2"]
    assert c1.dig("web.service.eu.consul") == ["192.168.0.1"]
    assert c1.dig("n1.node.eu.consul") == "SERVFAIL"
    assert c1.dig("service.eu.consul") == []
    assert c1.dig("web.connect.eu.consul") == "NXDOMAIN"


@pytest.mark.ci
def test_only_the_rows_of_other_datacenters_get_wan_addresses(federation: Federation) -> None:
    define(federation)
    c1 = federation["c1"]
    for name, address in (("s1", "203.0.113.1"), ("t1", "203.0.113.2")):
        federation[name].put(
            "/v1/catalog/register", instance() | {"TaggedAddresses": {"wan": address}}
        )
    (c1.config / "wan.hcl").write_text("translate_wan_addrs = true")
    c1.restart()
    federation.until(c1.is_ready)
    expected = ["192.168.0.1", "203.0.113.2"]
    assert [row["Node"]["Address"] for row in c1.get(WEB)] == expected
    assert [row["Address"] for row in c1.get("/v1/catalog/service/web?dc=eu")] == expected
    assert c1.dig("web.service.eu.consul") == expected
    assert places(federation["t1"].get(f"{WEB}&near=_agent")) == ["dc2/n1", "dc1/n1"]


def test_a_group_grants_nothing_and_routes_nothing(federation: Federation) -> None:
    define(federation)
    c1 = federation["c1"]
    upstream = {"DestinationName": "web", "Datacenter": "eu", "LocalBindPort": 9000}
    proxy = {"DestinationServiceName": "app", "Upstreams": [upstream]}
    source = {"Name": "app", "Datacenter": "eu", "Action": "allow"}
    writes = {
        "/v1/kv/a?dc=eu": b"1",
        "/v1/session/create?dc=eu": {"Node": "n1"},
        "/v1/event/fire/e?dc=eu": b"",
        "/v1/config?dc=eu": {"Kind": "service-defaults", "Name": "web"},
        "/v1/catalog/register": instance(Kind="connect-proxy", Proxy=proxy),
        "/v1/agent/service/register": {
            "Name": "p",
            "Kind": "connect-proxy",
            "Port": 1,
            "Proxy": proxy,
        },
        "/v1/acl/policy": {"Name": "p", "Datacenters": ["eu"]},
        "/v1/acl/token": {"ServiceIdentities": [{"ServiceName": "a", "Datacenters": ["eu"]}]},
    }
    entries = [
        {"Kind": "service-resolver", "Name": "web", "Redirect": {"Datacenter": "eu"}},
        {"Kind": "service-resolver", "Name": "web", "Failover": {"*": {"Datacenters": ["eu"]}}},
        {"Kind": "service-failover", "Name": "web", "Mode": "nearest", "Datacenters": ["eu"]},
        {"Kind": "service-intentions", "Name": "web", "Sources": [source]},
        {"Kind": "shared-keys", "Name": "k", "Prefix": "k/", "Datacenters": ["eu"]},
        group_entry(Name="outer", Datacenters=["eu"]),
    ]
    reads = (
        "kv/a?", "snapshot?", "health/connect/web?", "catalog/connect/web?", "health/ingress/web?",
        "catalog/gateway-services/g?", "health/service/web?peer=p&", "query/q/execute?",
        "catalog/service/web?merge-central-config&", "discovery-chain/web?compile-",
    )  # fmt: skip
    query = {"Service": {"Service": "web", "Failover": {"Datacenters": ["eu"]}}}
    requests = [
        *(("PUT", path, body) for path, body in writes.items()),
        *(("PUT", "/v1/config", entry) for entry in entries),
        *(("GET", f"/v1/{path}dc=eu", b"") for path in reads),
        ("POST", "/v1/query", query),
    ]
    responses = [(request, c1.http(*request)) for request in requests]
    assert [
        row for row in responses if row[1] or b"is a group of datacenters" not in row[1].body
    ] == []


def test_entries_and_invitations_refuse_a_name_that_is_in_use(federation: Federation) -> None:
    define(federation)
    s1 = federation["s1"]
    federation.invite("dc4", "-branch")
    s1.put(
        "/v1/config", {"Kind": "service-resolver", "Name": "a", "Redirect": {"Datacenter": "us"}}
    )
    refusals = {"dc2": "is a datacenter", "dc4": "is invited", "us": "uses us as a datacenter"}
    for name, refusal in refusals.items():
        assert refusal in s1.http("PUT", "/v1/config", group_entry(Name=name)).body.decode()
    directory = federation.directory / "entries"
    directory.mkdir()
    (directory / "dc2.json").write_text(json.dumps(group_entry(Name="dc2")))
    assert "dc2 is a datacenter" in s1.try_run(f"config apply {directory}").output
    assert "eu is a group of datacenters" in s1.try_run("federation invite -branch eu").output
    reader = s1.put("/v1/acl/token", {"Policies": [{"Name": "builtin/global-read-only"}]})[
        "SecretID"
    ]
    assert s1.http("PUT", "/v1/config", group_entry(Name="new"), reader).status == 403


def test_a_datacenter_wins_over_a_group_of_its_name(federation: Federation) -> None:
    """Without invitations, nothing keeps such a datacenter from joining."""
    define(federation)
    s1 = federation["s1"]
    with mock.patch.object(server_of(s1).context.groups, "check_entries"):
        s1.put("/v1/config", group_entry(Name="dc2"))
    assert places(s1.get("/v1/health/service/web?dc=dc2")) == ["dc2/n1"]
    assert s1.put("/v1/kv/a?dc=dc2")
    assert "dc2 is both a datacenter and a group" in s1.status().output


@pytest.mark.ci
def test_an_election_drops_no_instance_but_a_lost_quorum_does_unless_reads_are_stale(
    federation: Federation,
) -> None:
    for name in ("t2", "t3"):
        federation.add("dc2", name, "server")
    federation.until(lambda: federation.has_all_voters("dc2"))
    define(federation)
    s1 = federation["s1"]
    watchers = [Watcher(s1, path) for path in (WEB, f"{WEB}&stale", "/v1/catalog/nodes?dc=eu")]
    federation.sleep(2)
    federation["t1"].run("operator raft transfer-leader")
    federation.leader("dc2").restart()
    federation.sleep(30)
    assert not any(missing(response) for row in watchers for _, response in row.responses)
    for name in ("t2", "t3"):
        federation[name].stop("agent")
    await_places(watchers[0], federation, "dc1/n1", "dc2/n1!", within_s=60)
    await_places(watchers[1], federation, "dc1/n1", "dc2/n1", within_s=1)
    assert watchers[1].last.headers["X-Consul-KnownLeader"] == "false"
    federation["t2"].start("agent")
    await_places(watchers[0], federation, "dc1/n1", "dc2/n1", within_s=60)
    federation.until(lambda: not missing(watchers[2].last), 10)


@pytest.mark.ci
def test_watchers_follow_a_new_site_and_a_confined_one(federation: Federation) -> None:
    define(federation, **WITH_BRANCHES)
    register(federation["t1"], "db")
    web, db = (Watcher(federation["s1"], path) for path in (WEB, WEB.replace("web", "db")))
    register(federation.add_branch("dc4", v1="server,gateway")[0])
    await_places(web, federation, "dc1/n1", "dc2/n1", "dc3/n1", "dc4/n1", within_s=10)
    assert places(db.last.json()) == ["dc2/n1"]
    federation.confine("dc2")
    await_places(db, federation, within_s=2)


@pytest.mark.ci
def test_an_older_branch_contributes_without_getting_the_entry(federation: Federation) -> None:
    s1 = federation["s1"]
    u1 = federation["u1"]
    without_groups = ~Capability.DATACENTER_GROUPS
    with mock.patch.object(publisher, "announced_by", return_value=without_groups):
        u1.restart()
        federation.until(u1.is_ready)
        register(u1)
        s1.put("/v1/config", group_entry(**WITH_BRANCHES))
        s1.put("/v1/config", {"Kind": "service-defaults", "Name": "later"})
        federation.until(lambda: u1.get("/v1/config/service-defaults/later"))
        assert b"No path to datacenter" in u1.http("GET", WEB).body
        federation.until(lambda: places(s1.get(WEB)) == ["dc3/n1"])
