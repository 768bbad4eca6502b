"""Shared keys, findings and `invite -replace` while real servers of release 0.2.0 upgrade one by one."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.e2e.setup_federation import GET, WITH_BUILD, Node
from tests.e2e.typed_machines import some_machines
from tests.support import peers
from tests.support.previous_build import extract_previous

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.extended, pytest.mark.timeout(1200)]

BOTH = "server,gateway"
MACHINES = (("dc1", "s1", BOTH), ("dc1", "s2", "server"), ("dc2", "t1", BOTH), ("shop", "u1", BOTH))
ENTRY = 'Kind = "shared-keys"\nName = "prices"\nPrefix = "prices/"\nDatacenters = ["*"]'
SHARE = f"echo '{ENTRY}' | proconsul config write -"
REPLACE = "proconsul federation invite -replace u1 shop"
SCRAPE = f"{GET}/internal/federation/metrics"


def _join(node: Node, hub: Node) -> None:
    is_branch = node.datacenter == "shop"
    flags = f"-role {node.roles}" + " -branch -service till" * is_branch
    output = hub.until(f"proconsul federation invite {flags} {node.datacenter}")
    assert not node.set_up("-join " + re.findall(r"proconsul1_\S+", output)[0])
    token = (node if is_branch else hub).run("cat own/config/tokens/management")
    node.run(f"export CONSUL_HTTP_TOKEN={token}")
    node.wait_until_ready()


def _upgrade(node: Node) -> None:
    node.stop("agent", signal="TERM")
    node.run("BUILD=")
    node.start("agent")
    node.until("proconsul kv put probe")


def _let_lead(node: Node) -> None:
    transfer = "proconsul operator raft transfer-leader -id $(cat own/data/node-id)"
    node.until(f"{transfer}; proconsul operator raft list-peers", f"{node.name} [^\n]*leader")


def _expect_reports(hub: Node, **sites: int) -> None:
    hub.until(SCRAPE, ".*".join(f'up{{site="{name}"}} {up}' for name, up in sites.items()))


def test_each_step_of_an_upgrade_works_or_names_what_is_too_old(tmp_path: Path) -> None:
    peers.namespaces()
    build = extract_previous(tmp_path)
    with some_machines(tmp_path, range(1, 5)) as shells:
        nodes = [Node(shell, *row) for shell, row in zip(shells, MACHINES, strict=True)]
        s1, s2, t1, u1 = nodes
        for node in nodes:
            node.run(f"PATH={Path(peers.envoy()).parent}:$PATH BUILD={build}; {WITH_BUILD}")
        assert not s1.set_up()
        s1.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        s1.wait_until_ready()
        for node in (s2, t1, u1):
            _join(node, s1)
        s1.run("rm own/config/first-start.hcl")
        u1.until("proconsul services add -dir own till -port 8080")
        s1.until("proconsul kv put prices/apple 3")
        assert "Other services" not in s1.until("BUILD= proconsul status -dir own; true", "Leader")
        s1.until("! BUILD= proconsul federation status shop", "restart or upgrade")

        _upgrade(t1)
        assert "proconsul1_" not in t1.until(f"! {REPLACE}", "upgrade")
        t1.until(f"! {SHARE}", "upgrade")
        _upgrade(s1)
        for leader in (s2, s1):
            _let_lead(leader)
            for command in (REPLACE, SHARE):
                s1.until(f"! {command}", "upgrade the server s2")
            _expect_reports(s1, dc1=1, dc2=1, shop=0)

        _upgrade(s2)
        s1.until(REPLACE, "may run till")
        s1.until(SHARE)
        t1.until("proconsul kv get prices/apple", "3")
        s1.until("proconsul federation status", "keys-lag +warning +shop")
        _upgrade(u1)
        s1.until(REPLACE, "services add till -port 8080")
        _expect_reports(s1, shop=1)

        u1.run(f"{peers.consul()} watch -type keyprefix -prefix prices/ cat > watched 2>&1 &")
        s1.run("proconsul kv put prices/pear 4")
        u1.until("cat watched", "prices/pear")
        for node in (s1, s2, t1):
            node.stop()
        u1.stop("agent")
        u1.start("agent")
        u1.until(f"{peers.consul()} watch -type key -key prices/pear", "NA==")
        u1.until(f"! {peers.consul()} kv put prices/pear 5", "copy of those in dc1")
