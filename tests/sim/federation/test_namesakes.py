"""One name in several datacenters, and the options of `services add` that write entries.

See docs/design/calls.md.
"""

import json
import re
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.enrolment.namesakes import Choices
from proconsul.util.refusal import Refusal
from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.commands import run_command
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService, Service

ADD = "services add db -port 80"
FAILOVER = {"Kind": "service-failover", "Name": "db", "Mode": "nearest"}
DEFAULTS = "/v1/config/service-defaults/db"
SEPARATE = {"dc1": {"dc2"}, "dc2": set(), "dc3": set()}
SHARED = {"dc1": {"dc2", "dc3"}, "dc2": {"dc3"}, "dc3": {"dc2"}}


def three_sites(federation: Federation) -> None:
    two_datacenters(federation)
    federation.add_datacenter("dc3", u1="server,gateway")
    for command in (
        "machines grant dc2/t1 db",
        "machines grant dc3/u1 db",
        "intention create web db",
    ):
        federation["s1"].run(command)


def failovers(federation: Federation) -> dict[str, set[str]]:
    """Returns the datacenters to which each one's calls for `db` can go, besides itself."""

    def targets(server: Machine) -> set[str]:
        chain = server.get("/v1/discovery-chain/db")["Chain"]
        return {row["Datacenter"] for row in chain["Targets"].values()} - {server.datacenter}

    federation.sleep(6)
    return {server.datacenter: targets(server) for server in federation.machines.values()}


def namesakes_in_matrix(server: Machine, options: str = "") -> list[Any]:
    causes = json.loads(server.try_run(f"federation status -matrix -format json {options}").output)[
        "Causes"
    ]
    return [cause for cause in causes if cause["Problem"]["Cause"] == "service-namesakes"]


@starts_from(two_datacenters)
def test_a_machine_sets_only_what_concerns_no_other_machine_and_no_operator(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    assert "no grant of the name" in t1.as_root(f"{ADD} -protocol http -shared").output
    assert not s1.http("GET", DEFAULTS)
    s1.run("machines grant dc2/t1 db")
    assert t1.as_root(f"{ADD} -protocol grpc")
    assert t1.as_root("services add db -protocol http")
    assert "already a service db in dc2" in s1.as_root(ADD).output
    assert "instances on dc2/t1" in s1.as_root(f"{ADD} -shared -protocol tcp").output
    assert "instances on dc2/t1" in t1.as_root(f"{ADD}81 -id new -protocol tcp").output
    assert s1.get(DEFAULTS)["Protocol"] == "http"
    s1.put("/v1/config", s1.get(DEFAULTS) | {"MaxInboundConnections": 5})
    assert "an operator has written" in t1.as_root("services add db -protocol tcp").output
    s1.put("/v1/config", FAILOVER | {"Mode": "none"})
    assert "an operator has written" in s1.as_root(f"{ADD} -shared").output
    assert s1.as_root(f"{ADD} -protocol http")


@pytest.mark.ci
@starts_from(three_sites)
def test_the_calls_for_a_stopped_database_reach_its_namesake_only_if_it_is_shared(
    federation: Federation,
) -> None:
    _, t1, u1 = federation.machines.values()
    AddedService(t1, "db")
    other = AddedService(u1, "db", options="-separate")
    web = AddedService(t1, "web", ["db"])
    t1.stop("db")
    assert failovers(federation) == SEPARATE
    federation.sleep(10)
    assert not web.calls(other, "db")
    assert "in dc2, dc3" in u1.as_root("services add db -shared").output
    assert failovers(federation) == SHARED
    assert web.calls(other, "db")


@pytest.mark.nightly
@starts_from(three_sites)
def test_a_choice_is_required_of_concurrent_commands_and_during_an_outage(
    federation: Federation,
) -> None:
    s1, *others = federation.machines.values()
    tasks = [row.spawn(run_command(f"{ADD} -dir {row.directory}".split())) for row in others]
    federation.until(lambda: all(task.done() for task in tasks))
    assert sorted(bool(task.result()) for task in tasks) == [False, True]
    for machine in others:
        machine.power_off()
    assert "already a service db" in s1.as_root(ADD).output


@pytest.mark.ci
@starts_from(three_sites)
def test_a_namesake_that_was_registered_by_hand_stays_separate(federation: Federation) -> None:
    s1, t1, u1 = federation.machines.values()
    Service(u1, "db")
    assert "already a service db in dc3" in t1.as_root(ADD).output
    u1.power_off()
    assert t1.as_root(ADD)
    u1.power_on()
    federation.until(lambda: "without a choice in dc3" in u1.status().output)
    (cause,) = federation.until(lambda: namesakes_in_matrix(u1))
    assert cause["State"] == "degraded"
    assert "services add db -shared" in cause["Problem"]["Remedy"]
    s1.put("/v1/acl/policy", {"Name": "observer", "Rules": 'operator = "read"'})
    observer = s1.put("/v1/acl/token", {"Policies": [{"Name": "observer"}]})["SecretID"]
    federation.sleep(5)
    assert not namesakes_in_matrix(u1, f"-token {observer}")
    u1.put("/v1/agent/service/deregister/db")
    assert failovers(federation) == SEPARATE
    s1.put("/v1/config", s1.get("/v1/config/service-failover/db") | {"Datacenters": ["dc3", "dc2"]})
    assert failovers(federation) == SHARED


@pytest.mark.ci
@starts_from(three_sites)
@pytest.mark.parametrize("choice", [pytest.param("shared", marks=pytest.mark.nightly), "separate"])
def test_a_pair_from_an_earlier_build_keeps_its_failover_until_the_choice(
    federation: Federation, choice: str
) -> None:
    s1, t1, u1 = federation.machines.values()
    with mock.patch(
        "proconsul.enrolment.failover.older_server", return_value=Refusal("upgrade s2")
    ):
        assert t1.as_root(ADD)
        assert "upgrade s2" in u1.as_root(f"{ADD} -separate").output
        assert u1.as_root(f"{ADD} -shared")
    s1.put("/v1/config", FAILOVER | {"MeshOnly": True, "Meta": MANAGED_BY})
    assert "dc3" in failovers(federation)["dc2"]
    for result in (s1.status(), u1.as_root("status")):
        assert "without a choice in dc2, dc3" in result.output
        assert f"services add db -{choice}" in " ".join(result.output.split())
    assert u1.as_root(f"services add db -{choice}")
    if choice == "shared":
        assert not failovers(federation)["dc2"]
        for result in (s1.status(), t1.as_root("status")):
            assert "without a choice in dc2," in result.output
        assert t1.as_root("services add db -shared")
    assert ("dc3" in failovers(federation)["dc2"]) == (choice == "shared")
    assert "without a choice" not in s1.status().output + t1.as_root("status").output


@pytest.mark.nightly
@starts_from(three_sites)
def test_no_default_promotion_or_restore_merges_separate_services(federation: Federation) -> None:
    s1, t1, u1 = federation.machines.values()
    before_both = federation.snapshot("dc1")
    assert t1.as_root(ADD)
    before_second = federation.snapshot("dc1")
    assert u1.as_root(f"{ADD} -separate")
    s1.put("/v1/config", FAILOVER | {"Name": "*"})
    assert failovers(federation) == SEPARATE
    for snapshot in (before_second, before_both):
        s1.run(f"snapshot restore -access=restore {snapshot}")
        # Nothing runs behind db, so only the services may fail.
        federation.until(lambda: not re.search(r"(?<!services) fails \(", s1.status().output))
        found = failovers(federation)
        assert found["dc2"] == found["dc3"] == set()
        assert "without a choice" in s1.status().output
    assert t1.as_root("services add db -shared")
    federation.promote("dc3")
    assert failovers(federation) == SEPARATE


@pytest.mark.nightly
@starts_from(three_sites)
def test_dns_follows_the_choice_under_a_default_of_nearest(federation: Federation) -> None:
    s1, t1, u1 = federation.machines.values()
    s1.put("/v1/config", FAILOVER | {"Name": "*"})
    AddedService(t1, "db")
    federation.until(lambda: u1.dig("db.service.consul") == [t1.address], 20)
    assert "already a service db" in u1.as_root(ADD).output
    assert u1.as_root(f"{ADD} -separate")
    assert not failovers(federation)["dc3"]
    assert u1.dig("db.service.consul") != [t1.address]
    s1.put("/v1/config", FAILOVER | {"Separate": ["dc3"]})
    federation.sleep(6)
    assert s1.dig("db.service.consul") == [t1.address] != u1.dig("db.service.consul")


@pytest.mark.parametrize(
    ("holders", "by_hand", "shared"),
    [
        ({"dc1", "dc2", "dc3"}, set(), {"dc1"}),
        ({"dc2", "dc3"}, set(), {"dc1"}),
        ({"dc1", "dc2"}, {"dc3"}, {"dc1"}),
        (set(), {"dc2", "dc3"}, {"dc1"}),
        ({"dc2"}, set(), {"dc1", "dc2"}),
        (set(), {"dc2"}, {"dc1", "dc2"}),
    ],
)
def test_sharing_decides_nothing_for_undecided_datacenters(
    holders: set[str], by_hand: set[str], shared: set[str]
) -> None:
    choices = Choices(None).sharing("dc1", holders, by_hand)
    assert choices.shared == shared
    assert choices.undecided(holders) == holders - shared


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_datacenter_chooses_again_after_it_has_removed_the_service(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    s1.run("machines grant dc2/t1 db")
    assert t1.as_root(ADD)
    assert "in dc1, dc2" in s1.as_root(f"{ADD} -shared").output
    assert s1.as_root("services remove db")
    assert "already a service db in dc2" in s1.as_root(ADD).output
    assert s1.as_root(f"{ADD} -separate")


@starts_from(two_datacenters)
def test_neither_a_claim_without_a_token_nor_an_outage_hides_an_instance(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    Service(t1, "db")
    command = f"{ADD} -separate -protocol http"
    assert "instances on dc2/t1" in s1.as_root(command).output
    t1.power_off()
    assert "cannot check for other instances in dc2" in s1.as_root(command).output
    assert not s1.http("GET", DEFAULTS)


@starts_from(two_datacenters)
@pytest.mark.parametrize(
    "user",
    [
        "nobody",
        "added",
        "by hand",
        "edit",
        "intention",
        *(pytest.param(user, marks=pytest.mark.ci) for user in ("ingress", "unknown")),
    ],
)
def test_a_removal_deletes_the_protocol_only_if_nobody_uses_it(
    federation: Federation, user: str
) -> None:
    s1, t1 = federation.machines.values()
    assert s1.as_root(f"{ADD} -protocol http")
    match user:
        case "added":
            AddedService(t1, "db", options="-shared")
        case "by hand":
            service = {"Name": "db", "ID": "own", "Port": 81, "Connect": {"Native": True}}
            s1.put("/v1/agent/service/register", service)
        case "edit":
            s1.put("/v1/config", s1.get(DEFAULTS) | {"MaxInboundConnections": 5})
        case "intention":
            source = {
                "Name": "web",
                "Permissions": [{"Action": "deny", "HTTP": {"PathExact": "/"}}],
            }
            s1.put("/v1/config", {"Kind": "service-intentions", "Name": "db", "Sources": [source]})
        case "ingress":
            listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "db"}]}
            s1.put("/v1/config", {"Kind": "ingress-gateway", "Name": "in", "Listeners": [listener]})
        case "unknown":
            t1.power_off()
    assert s1.as_root("services remove db")
    assert bool(s1.http("GET", DEFAULTS)) == (user != "nobody")
