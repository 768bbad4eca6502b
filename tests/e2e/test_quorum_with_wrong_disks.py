"""Real servers with TLS and ACLs, whose disks are emptied or return from before a recovery.

See docs/design/consensus.md.
"""

import json
import re
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.bare_machines import steps_of
from tests.e2e.setup_federation import GET, Node
from tests.e2e.typed_machines import some_machines
from tests.support import peers
from tests.support.certs import TestAuthority

pytestmark = [pytest.mark.nightly, pytest.mark.netns, pytest.mark.timeout(900)]

RECOVER = "proconsul operator raft recover -data-dir own/data"


@pytest.fixture(params=["setup", "by_hand"])
def kind(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def servers(kind: str, tmp_path: Path) -> Iterator[list[Node]]:
    """Three voters, the first of which leads. Autopilot removes none that is down."""
    peers.namespaces()
    with some_machines(tmp_path, range(1, 4)) as shells:
        nodes = [Node(shell, "dc1", f"s{shell.number}", "server") for shell in shells]
        token = _set_up(*nodes) if kind == "setup" else _configure(nodes, tmp_path)
        for node in nodes:
            node.run(f"export CONSUL_HTTP_TOKEN={token}")
        _wait_for_voters(nodes[0], 3)
        nodes[0].run("proconsul operator autopilot set-config -cleanup-dead-servers=false")
        _elect(nodes[0])
        yield nodes


def _set_up(first: Node, *others: Node) -> str:
    assert not first.set_up()
    token = first.run("cat own/config/tokens/management")
    output = first.until(f"proconsul federation invite -token {token} -role server dc1")
    first.run("rm own/config/first-start.hcl")
    for node in others:
        assert not node.set_up("-join " + re.findall(r"proconsul1_\S+", output)[0])
    return token


def _configure(nodes: list[Node], directory: Path) -> str:
    authority = TestAuthority(directory)
    token = str(uuid.uuid4())
    for node in nodes:
        files = authority.server(node.name, "dc1")
        tls = {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}
        checks = {"verify_incoming": True, "verify_server_hostname": True}
        tokens = {"initial_management": token, "agent": token}
        acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
        _start_by_hand(node, nodes, {"tls": {"internal_rpc": tls | checks}, "acl": acl})
    return token


def _start_by_hand(node: Node, nodes: list[Node], settings: dict[str, object]) -> None:
    usual = {
        "server": True,
        "node_name": node.name,
        "bind_addr": node.shell.address,
        "data_dir": "own/data",
        "bootstrap_expect": 3,
        "retry_join": [other.shell.address for other in nodes],
        "retry_interval": "1s",
    }
    node.run(f"echo '{json.dumps(usual | settings)}' > agent.json")
    node.commands["agent"] = "-config-file agent.json"
    node.start()


def _wait_for_voters(node: Node, count: int) -> None:
    voters = f'("Healthy":true,"Voter":true.*){{{count}}}'
    node.until(f"{GET}/operator/autopilot/health", voters)


def _elect(node: Node) -> None:
    transfer = f"{GET}/operator/raft/transfer-leader?id=$(cat own/data/node-id) -X POST"
    node.until(f'{transfer}; {GET}/status/leader | grep -F "{node.shell.address}:"')


def _write(node: Node, prefix: str, count: int) -> set[str]:
    assert node.run(f"{GET}/kv/{prefix}[1-{count}] -X PUT -d value").count("true") == count
    return {f"{prefix}{number + 1}" for number in range(count)}


def _assert_keys(servers: list[Node], keys: set[str]) -> None:
    """Each server leads in turn, and its first successful read must be right."""
    _wait_for_voters(servers[0], len(servers))
    for node in servers:
        _elect(node)
        output = node.until(f"{GET}/kv/'?keys&consistent' -f")
        assert set(json.loads(output.removesuffix("done"))) == keys


def _reboot_without(intact: Node, emptied: Node, behind: Node) -> tuple[set[str], set[str]]:
    """Returns the keys that `behind` has, and those that only `intact` has, which stays off."""
    early = _write(intact, "early", 5)
    behind.until(f"{GET}/kv/early5?stale -f")
    behind.stop()
    late = _write(intact, "late", 20)
    emptied.stop()
    intact.stop()
    emptied.run("mv own/data/raft raft.moved")
    emptied.start()
    behind.start()
    advice = f"waits for {intact.name}.*on {behind.name}, run `proconsul operator raft recover`"
    for node in emptied, behind:
        node.until("! proconsul federation status", advice)
        assert node.run(f"{GET}/status/leader") == '""'
    return early, late


def test_an_emptied_server_waits_for_the_one_with_the_latest_writes(servers: list[Node]) -> None:
    early, late = _reboot_without(*servers)
    servers[0].start()
    _assert_keys(servers, early | late)


def test_a_server_that_was_given_up_returns_and_keeps_its_writes_aside(servers: list[Node]) -> None:
    s1, s2, s3 = servers
    early, late = _reboot_without(s1, s2, s3)
    assert "no state" in s2.run(f"! {RECOVER}")
    s3.run(f"CONSUL_HTTP_TOKEN= {RECOVER}")
    _wait_for_voters(s3, 2)
    new = _write(s3, "new", 20)
    s1.start()
    _assert_keys(servers, early | new)
    s3.until("proconsul federation status", "data-set-aside.*s1")

    s1.run("ASIDE=$(echo own/data/raft.set-aside-*) DATACENTER=dc1")
    s1.run(steps_of("how-to/runbooks/damaged-data.md")["review"])
    assert {row["key"] for row in json.loads(s1.run("cat review/kv.json"))} == early | late


def test_a_lost_server_that_boots_after_a_rebuild_takes_the_new_history(
    servers: list[Node], kind: str
) -> None:
    s1, s2, s3 = servers
    early = _write(s1, "early", 5)
    s1.run("proconsul snapshot save old.snap && cp -r own/data/raft raft.backup")
    _elect(s2)
    _write(s2, "lost", 60)
    for node in servers:
        node.stop()
    for node in s1, s3:
        node.run("rm -r own/data/raft")
    if kind == "setup":
        assert not s1.set_up("-from-snapshot old.snap -access=restore")
    else:
        s1.run(f"mv raft.backup own/data/raft && {RECOVER} -force")
        s1.start()
    s3.start()
    _wait_for_voters(s1, 2)
    new = _write(s1, "new", 60)
    s2.start()
    _assert_keys(servers, early | new)
    s2.run("ls own/data/raft.set-aside-*/data.mdb")


def test_a_server_with_the_charts_settings_rejoins_without_volume_or_invitation(
    tmp_path: Path,
) -> None:
    peers.namespaces()
    with some_machines(tmp_path, range(1, 4)) as shells:
        nodes = [Node(shell, "dc1", f"consul-server-{shell.number}", "server") for shell in shells]
        first, *pods = nodes
        token = _set_up(first)
        for node in nodes:
            node.run(f"export CONSUL_HTTP_TOKEN={token}")
        output = first.run("proconsul federation invite -role server -uses 2 dc1")
        files = TestAuthority(tmp_path).server("any", "dc1")
        tls = {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}
        tokens = {"replication": str(uuid.uuid4())}
        settings = {
            "client_addr": "0.0.0.0",
            "ports": {"https": 8501},
            "tls": {"defaults": tls},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
            "agent_ca": {"enabled": True, "invitation": re.findall(r"proconsul1_\S+", output)[0]},
        }
        for pod in pods:
            _start_by_hand(pod, nodes, settings)
        _wait_for_voters(first, 3)
        keys = _write(first, "kept", 5)
        first.run("proconsul federation revoke " + re.findall(r"Invitation (\w+)", output)[0])
        pods[0].stop()
        pods[0].run("rm -r own")
        pods[0].start()
        pods[0].wait_until_ready()
        _assert_keys(nodes, keys)
