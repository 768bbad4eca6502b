"""Real sites of the previous release, under a hub that has one more capability."""

import json
from pathlib import Path

import pytest

from tests.e2e.setup_federation import CALL, GET, Node, SetupFederation, setup_federation
from tests.support.previous_build import extract_previous, write_following

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.nightly]

BOTH = "server,gateway"
HUB = {"s1": BOTH}
SOURCE = {"Name": "web", "Action": "allow", "Steward": "ann"}
RESTRICTION = json.dumps({"Kind": "service-intentions", "Name": "api", "Sources": [SOURCE]})
RESTRICT = f"echo '{RESTRICTION}' | proconsul config write -"
COPY = f"{GET}/config/service-intentions/api?dc=dc2"


def restart(node: Node, build: Path) -> None:
    node.stop("agent", signal="TERM")
    node.run(f"BUILD={build}")
    node.start("agent")
    node.until("curl -sS localhost:8500/v1/status/leader", ":8300")


def assert_a_transaction_arrives_whole(federation: SetupFederation, name: str) -> None:
    """By lists, each entry would have an index of its own, and the site would report no position."""
    hub = federation.first
    names = [f"{name}-{number}" for number in range(3)]
    hub.run(f"mkdir {name}")
    for service in names:
        entry = json.dumps({"Kind": "service-defaults", "Name": service, "Protocol": "http"})
        hub.run(f"echo '{entry}' > {name}/{service}.json")
    hub.until(f"proconsul config apply -wait 30s {name}", "Arrived in")
    copies = json.loads(hub.until(f"{GET}/config/service-defaults?dc=dc2").removesuffix("done"))
    indexes = [entry["ModifyIndex"] for entry in copies if entry["Name"] in names]
    assert indexes == indexes[:1] * len(names)
    hub.until(f"proconsul acl policy create -wait 30s -name {name}", "Arrived in")


def test_a_full_member_gets_whole_transactions_and_blocks_what_it_cannot_store(
    tmp_path: Path,
) -> None:
    following = write_following(tmp_path / "following")
    with setup_federation(tmp_path, HUB, {"t1": BOTH}, extract_previous(tmp_path)) as federation:
        hub, member = federation.nodes
        restart(hub, following)
        assert_a_transaction_arrives_whole(federation, "older")
        output, status = hub.shell.tries(RESTRICT)
        assert status
        assert "cannot store Entry.Sources.Steward: upgrade the server t1" in output

        restart(member, following)
        hub.until(RESTRICT)
        hub.until(COPY, '"Steward":"ann"')
        assert "whole lists" not in member.run("cat agent.log")


def test_a_branch_denies_what_it_cannot_read_until_its_last_server_is_upgraded(
    tmp_path: Path,
) -> None:
    following = write_following(tmp_path / "following")
    branch = {"t1": BOTH, "t2": "server", "t3": "server"}
    with setup_federation(tmp_path, HUB, branch, extract_previous(tmp_path)) as federation:
        hub, *servers = federation.nodes
        hub.until("proconsul federation confine dc2")
        restart(hub, following)
        hub.until(CALL, "hello from dc2")
        hub.run(RESTRICT)
        for server in servers:
            server.until(f"{GET}/status/peers", "(:8300.*){3}")
            assert_a_transaction_arrives_whole(federation, f"before-{server.name}")
            assert '"deny"' in hub.until(COPY, '"Action"')
            hub.until(f"! {CALL}")
            restart(server, following)
        hub.until(COPY, '"Steward":"ann"')
        hub.until(CALL, "hello from dc2")
        assert_a_transaction_arrives_whole(federation, "upgraded")


def test_a_branch_of_the_previous_release_follows_an_intention_for_a_group(
    tmp_path: Path,
) -> None:
    def write(**entry: object) -> str:
        return f"echo '{json.dumps(entry)}' | proconsul config write -"

    source = {"Name": "web", "Action": "allow", "DestinationGroup": "eu"}
    rule = write(Kind="service-intentions", Name="api", Sources=[source])
    with setup_federation(tmp_path, HUB, {"t1": BOTH}, extract_previous(tmp_path)) as federation:
        hub, _ = federation.nodes
        restart(hub, Path(__file__).parents[2] / "src")
        hub.until(write(Kind="datacenter-group", Name="eu", Datacenters=["dc1"]))
        hub.until(CALL, "hello from dc2")
        hub.until("proconsul federation confine dc2")
        hub.until(rule)
        hub.until(f"! {GET}/config/service-intentions/api?dc=dc2 -f")
        hub.until(f"! {CALL}")
        output = hub.run(write(Kind="datacenter-group", Name="eu", Datacenters=["dc2"]))
        assert "This allows web => api in dc2." in " ".join(output.split())
        hub.until(CALL, "hello from dc2")
        # The first connections may close while the confinement is still taking effect.
        session = "((cat < /dev/tcp/127.0.0.1/5000; touch closed) &)"
        hub.until(f"rm -f closed; {session}; sleep 10; ! test -e closed")
        hub.run(write(Kind="datacenter-group", Name="eu", Datacenters=["dc1"]))
        hub.until("test -e closed")
        hub.until(f"! {CALL}")


def test_a_member_of_the_previous_release_restricts_a_contractor_after_its_upgrade(
    tmp_path: Path,
) -> None:
    current = Path(__file__).parents[2] / "src"
    check = "proconsul intention check -datacenter dc2 contractor db"
    with setup_federation(tmp_path, HUB, {"t1": BOTH}, extract_previous(tmp_path)) as federation:
        hub, member = federation.nodes
        restart(hub, current)
        hub.until("proconsul intention create -wait 30s '*' db")
        output = hub.until("proconsul people add -identity contractor carl")
        assert "Until the servers in dc2 are upgraded" in " ".join(output.split())
        # The member skips the new row of the record, and still takes the others.
        assert "Arrived in 2 of 2" in hub.run("proconsul people remove -wait 30s carl")
        hub.until(check, "Allowed")

        restart(member, current)
        hub.until(f"! {check}", "Denied")
