"""Real sites that are too old get a finding, and keep working until they are upgraded."""

import re
from pathlib import Path

import pytest

from tests.e2e.setup_federation import GET, WITH_BUILD, Node
from tests.e2e.typed_machines import some_machines
from tests.support import peers
from tests.support.previous_build import TOO_OLD_COMMIT, extract_previous

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1200)]

BOTH = "server,gateway"
MACHINES = (("dc1", "s1", BOTH), ("dc1", "s2", "server"), ("dc2", "t1", BOTH), ("shop", "u1", BOTH))
ENTRY = 'Kind = "shared-keys"\nName = "prices"\nPrefix = "prices/"\nDatacenters = ["*"]'
SHARE = f"echo '{ENTRY}' | proconsul config write -"
REPLACE = "proconsul federation invite -replace u1 shop"
STEP = r"agents of {} to proconsul 0\.5\.0 first"
SCRAPE = f"{GET}/internal/federation/metrics"


def _join(node: Node, hub: Node) -> None:
    is_branch = node.datacenter == "shop"
    flags = f"-role {node.roles}" + " -branch -service till" * is_branch
    output = hub.until(f"proconsul federation invite {flags} {node.datacenter}")
    assert not node.set_up("-join " + re.findall(r"proconsul1_\S+", output)[0])
    token = (node if is_branch else hub).run("cat own/config/tokens/management")
    node.run(f"export CONSUL_HTTP_TOKEN={token}")
    node.wait_until_ready()


def _upgrade(node: Node, build: Path | str = "") -> None:
    node.stop("agent", signal="TERM")
    node.run(f"BUILD={build}")
    node.start("agent")
    node.until("proconsul kv put probe")


def _expect_reports(hub: Node, **sites: int) -> None:
    hub.until(SCRAPE, ".*".join(f'up{{site="{name}"}} {up}' for name, up in sites.items()))


def test_outdated_sites_are_named_and_upgrade_through_the_previous_release(tmp_path: Path) -> None:
    peers.namespaces()
    (tmp_path / "outdated").mkdir()
    build = extract_previous(tmp_path / "outdated", commit=TOO_OLD_COMMIT)
    previous = extract_previous(tmp_path)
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

        for node in (s2, s1):
            _upgrade(node, previous)
        for node in (s2, s1):
            _upgrade(node)
        for site in ("dc2", "shop"):
            for command in ("status -dir own", "federation status", f"federation status {site}"):
                s1.until(f"proconsul {command} | tr -s '\\n ' ' '; true", STEP.format(site))
            s1.until(SCRAPE, f'release-outdated[^}}]*"{site}"|"{site}"[^}}]*release-outdated')
        _expect_reports(s1, dc1=1, dc2=1, shop=1)
        s1.until("proconsul machines revoke dc1/s2; true")
        for node in (t1, u1):  # An outdated site still learns of each revocation.
            node.until("proconsul machines list -stale", "s2[^\n]*revoked")

        for node in (t1, u1):
            _upgrade(node, previous)
        s1.until(SHARE)
        for node in (t1, u1):
            node.until("proconsul kv get prices/apple", "3")
        s1.until(REPLACE, "services add till -port 8080")
        _expect_reports(s1, dc2=1, shop=1)
        s1.until(f"! ({SCRAPE}; proconsul federation status) | grep release-outdated")
        for node in (t1, u1):
            _upgrade(node)

        u1.run(f"{peers.consul()} watch -type keyprefix -prefix prices/ cat > watched 2>&1 &")
        s1.run("proconsul kv put prices/pear 4")
        u1.until("cat watched", "prices/pear")
        for node in (s1, s2, t1):
            node.stop()
        u1.stop("agent")
        u1.start("agent")
        u1.until(f"{peers.consul()} watch -type key -key prices/pear", "NA==")
        u1.until(f"! {peers.consul()} kv put prices/pear 5", "copy of those in dc1")
