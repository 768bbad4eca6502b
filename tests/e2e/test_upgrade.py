"""A federation from the `setup` of the previous build is upgraded under calls, and its snapshots restore."""

import json
import re
import time
from pathlib import Path

import pytest

from tests.e2e.setup_federation import CALL, GET, Node, SetupFederation, setup_federation
from tests.support.previous_build import extract_previous, write_following

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.nightly]

BOTH = "server,gateway"
SAVE = "proconsul kv put kept yes && proconsul snapshot save old.snap && proconsul kv put kept no"


def _upgrade(federation: SetupFederation, nodes: list[Node]) -> None:
    """Replaces one agent at a time, while the Envoys keep running. No call may fail."""
    federation.web.run(f"while sleep 0.1; do {CALL}; done > calls 2>&1 & calls=$!")
    for node in nodes:
        node.stop("agent", signal="TERM")
        node.run("BUILD=")
        node.start("agent")
        node.wait_until_ready()
        node.until(f"{GET}/operator/autopilot/health", '^{"Healthy":true')
        federation.api.until(f"proconsul intention create -replace {node.name} probe")
        federation.api.until(f"proconsul intention check {node.name} probe")
    _assert_listed(federation)
    federation.web.run("kill $calls; wait $calls; true")
    calls = federation.web.run("cat calls").splitlines()
    print(f"{len(calls)} calls during the upgrade")
    assert set(calls) == {"hello from dc2"}


def _assert_listed(federation: SetupFederation) -> None:
    expected = "".join(rf"(?=.*\b{node.name}\b)" for node in federation.nodes)
    for node in (federation.web, federation.api):
        node.until("proconsul machines list", f"^{expected}")


def _lose_and_rebuild(federation: SetupFederation, server: Node, lost: str) -> None:
    server.stop()
    server.run(f"rm -r {lost}; BUILD=")
    options = "-from-snapshot old.snap -access=restore"
    if (error := server.set_up(options)) and server is not federation.first:
        assert "federation invite" in error
        options += f" {federation.invite(server)}"
        (remedy,) = re.findall(r"`(proconsul machines revoke [^`]*)`", server.set_up(options))
        federation.first.shell.tries(
            remedy
        )  # it reports that the lost datacenter has not confirmed
        error = server.set_up(options)
    assert not error
    federation.assert_whole()
    assert server.run("proconsul kv get kept") == "yes"


def test_after_an_upgrade_under_calls_machines_are_listed_revoked_and_rotated(
    tmp_path: Path,
) -> None:
    dc1 = {"s1": BOTH, "s2": "server", "s3": "server", "gw1": "gateway", "c1": "client"}
    dc2 = {"t1": BOTH, "stolen": "client", "c2": "client"}
    with setup_federation(tmp_path, dc1, dc2, extract_previous(tmp_path)) as federation:
        s1, s2, s3, gw1, c1, t1, stolen, c2 = federation.nodes
        s1.until("proconsul operator raft list-peers", "( true .*){3}")
        for server in (s1, t1):
            server.run(SAVE)
        _upgrade(federation, [s3, c2, s1, s2, t1, gw1, stolen, c1])
        federation.assert_whole()

        s1.run("proconsul machines revoke dc2/stolen")
        stolen.until("! proconsul kv get kept")
        federation.nodes.remove(stolen)
        s1.run("proconsul tls ca rotate")
        for server in (s1, t1):
            server.run("proconsul snapshot restore -access=restore old.snap")
            federation.assert_whole()
            assert server.run("proconsul kv get kept") == "yes"
        _assert_listed(federation)
        stolen.run("! proconsul kv get kept")


def test_an_upgrade_under_writes_loses_none_and_keeps_each_cluster_id(
    tmp_path: Path,
) -> None:
    dc1 = {"s1": BOTH, "s2": "server", "s3": "server"}
    dc2 = {"t1": BOTH, "t2": "server", "t3": "server"}
    build = extract_previous(tmp_path)
    with setup_federation(tmp_path, dc1, dc2, build) as federation:
        s1, s2, s3, t1, t2, t3 = nodes = federation.nodes
        for node in nodes:
            node.until(f"{GET}/operator/autopilot/health", '"FailureTolerance":1')
            write = f'[ "$({GET}/kv/$key -X PUT -d value)" = true ] && echo $key >> acknowledged'
            loop = f"until [ -e stop ]; do key={node.name}-$((++n)); {write}; sleep 0.2; done"
            node.run(f"{loop} 2> /dev/null & writer=$!")
        # The first leader goes last in dc1, and first in dc2.
        for node in (s3, t1, s2, t2, s1, t3):
            node.stop("agent", signal="TERM")
            node.run("BUILD= before=$(wc -l < acknowledged)")
            node.start("agent")
            node.until("[ $(wc -l < acknowledged) -gt $((before + 5)) ]")
            node.until(f"{GET}/operator/autopilot/health", '^{"Healthy":true,"FailureTolerance":1')
        clusters = set()
        for node in nodes:
            cluster = node.until(f"""{GET}/agent/self | grep -Eo '"cluster":"[0-9a-f-]{{36}}"'""")
            clusters.add((node.datacenter, cluster))
        assert len(clusters) == len({cluster for _, cluster in clusters}) == 2
        for node in nodes:
            node.run("touch stop; wait $writer; ! ls own/data/raft.set-aside-*")
            acknowledged = set(node.run("cat acknowledged").split())
            print(f"[measured] {node.name}: {len(acknowledged)} acknowledged writes")
            assert acknowledged <= set(json.loads(node.run(f"{GET}/kv/'?keys&consistent'")))
        federation.assert_whole()


def test_snapshots_of_the_previous_build_recover_lost_datacenters(tmp_path: Path) -> None:
    dc1 = {"s1": BOTH, "c1": "client"}
    dc2 = {"t1": BOTH, "c2": "client"}
    with setup_federation(tmp_path, dc1, dc2, extract_previous(tmp_path)) as federation:
        s1, c1, t1, c2 = federation.nodes
        for server in (s1, t1):
            server.run(SAVE)
        _upgrade(federation, [t1, c1, s1, c2])
        for server, lost in ((s1, "own/data/raft"), (s1, "own"), (t1, "own")):
            _lose_and_rebuild(federation, server, lost)
        _assert_listed(federation)
        s1.run("proconsul tls ca rotate")


def test_a_federation_that_was_never_upgraded_is_rebuilt_by_this_build(tmp_path: Path) -> None:
    dc1 = {"s1": BOTH, "c1": "client"}
    dc2 = {"t1": BOTH}
    with setup_federation(tmp_path, dc1, dc2, extract_previous(tmp_path)) as federation:
        s1, c1, t1 = federation.nodes
        s1.run(SAVE)
        for node in federation.nodes:
            node.stop("agent")
            node.run("BUILD=")
        for node in (c1, t1):
            node.start("agent")
        _lose_and_rebuild(federation, s1, "own")
        _assert_listed(federation)
        s1.run("proconsul tls ca rotate")


def test_a_branch_that_is_upgraded_last_denies_what_it_cannot_read(tmp_path: Path) -> None:
    following = write_following(tmp_path / "following")
    dc1 = {"s1": BOTH, "c1": "client"}
    dc2 = {"t1": BOTH, "t2": "server"}
    source = {"Name": "web", "Action": "allow", "Steward": "ann"}
    entry = json.dumps({"Kind": "service-intentions", "Name": "api", "Sources": [source]})
    copy = f"{GET}/config/service-intentions/api?dc=dc2"

    def upgrade(node: Node, build: Path | str) -> None:
        node.stop("agent", signal="TERM")
        node.run(f"BUILD={build}")
        node.start("agent")
        node.until("curl -sS localhost:8500/v1/status/leader", ":8300")

    with setup_federation(tmp_path, dc1, dc2, extract_previous(tmp_path)) as federation:
        s1, c1, t1, t2 = federation.nodes
        s1.until("proconsul federation confine dc2")
        s1.run(SAVE)
        for node in (s1, c1):
            upgrade(node, following)
        c1.until(CALL, "hello from dc2")
        s1.run(f"echo '{entry}' | proconsul config write -")
        s1.until(copy, '"deny"')
        c1.until(f"! {CALL}")
        upgrade(t1, following)
        assert '"deny"' in s1.until(copy, '"Action"')
        upgrade(t2, following)
        s1.until(copy, '"Steward":"ann"')
        c1.until(CALL, "hello from dc2")
        s1.run("proconsul snapshot restore -access=restore old.snap")
        assert s1.run("proconsul kv get kept") == "yes"
        c1.until(CALL, "hello from dc2")


def test_a_branch_follows_a_hub_of_either_release_with_either_release(tmp_path: Path) -> None:
    previous = extract_previous(tmp_path)
    share = {"Kind": "shared-keys", "Name": "prices", "Prefix": "prices/", "AllBranches": True}

    def run_build(node: Node, build: Path | str) -> None:
        node.stop("agent", signal="TERM")
        node.run(f"BUILD={build}")
        node.start("agent")
        node.until("curl -sS localhost:8500/v1/status/leader", ":8300")

    def check_changes(name: str) -> None:
        """Creates, updates and deletes a row of each kind."""
        started = time.monotonic()
        for value, action in (("http", "allow"), ("grpc", "deny")):
            entry = json.dumps({"Kind": "service-defaults", "Name": name, "Protocol": value})
            hub.until(f"echo '{entry}' | proconsul config write -")
            hub.run(f"proconsul intention create -replace -{action} {name} api")
            hub.run(f"proconsul kv put prices/{name} {value}")
            hub.until(f"{GET}/config/service-defaults/{name}?dc=dc2", value)
            hub.until(f"{GET}/connect/intentions?dc=dc2", rf'"{name}"[^}}]*"{action}"')
            hub.until(f"proconsul kv get -datacenter dc2 prices/{name}", value)
        hub.run(f"proconsul acl policy create -name {name} -valid-datacenter dc2")
        hub.run(f"proconsul acl role create -name {name} -policy-name {name}")
        token = f"proconsul acl token create -description {name} -role-name {name} -format json"
        accessor = json.loads(hub.run(token))["AccessorID"]
        lists = "acl/policies", "acl/roles", "acl/tokens"
        for path in lists:
            hub.until(f"{GET}/{path}?dc=dc2", name)
        hub.run(f"proconsul acl token delete -id {accessor}")
        for noun in ("role", "policy"):
            hub.run(f"proconsul acl {noun} delete -name {name}")
        hub.run(f"proconsul intention delete {name} api; proconsul kv delete prices/{name}")
        hub.run(f"proconsul config delete -kind service-defaults -name {name}")
        for path in (*lists, "config/service-defaults", "connect/intentions"):
            hub.until(f"{GET}/{path}?dc=dc2", rf"\A\[(?!.*{name})")
        hub.until(f"! proconsul kv get -datacenter dc2 prices/{name}")
        print(f"[measured] {name}: {time.monotonic() - started:.0f} s")

    def wait_for_report(pattern: str, timeout_s: int) -> None:
        command = f"proconsul intention create -replace -wait {timeout_s}s probe api 2>&1; true"
        started = time.monotonic()
        output = hub.run(command)
        print(f"[measured] after {time.monotonic() - started:.0f} s: {output}")
        assert re.search(pattern, output)

    dc1 = {"s1": BOTH, "c1": "client"}
    with setup_federation(tmp_path, dc1, {"t1": BOTH}, previous) as federation:
        hub, _, branch = federation.nodes
        hub.until("proconsul federation confine dc2")
        hub.until(f"echo '{json.dumps(share)}' | proconsul config write -")
        run_build(branch, "")
        check_changes("older-hub")
        run_build(hub, "")
        wait_for_report("Arrived", 45)
        check_changes("both-upgraded")
        run_build(branch, previous)
        check_changes("older-branch")
        wait_for_report("Arrived in 2 of 2", 45)
        run_build(branch, "")
        wait_for_report("Arrived", 45)
        run_build(hub, previous)
        check_changes("downgraded-hub")
