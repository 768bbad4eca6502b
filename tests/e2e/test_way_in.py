"""A site stays within reach after faults that would otherwise need a visit.

After each fault, the tests only switch a machine off and on. They repair nothing there.

See docs/design/gossip.md, and the docstring of `config.last_good`.
"""

import re
import time
from pathlib import Path

import pytest

from proconsul.agent.copy_guard import LEFT_S
from tests.e2e.nat_sites import TILL, NatSite, nat_sites, set_record
from tests.e2e.setup_federation import GET, Node
from tests.e2e.typed_machines import some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.ci]

HUB_NAME = "hub.example.com"
CALL = "proconsul connect dial -service admin till.shop1 < /dev/null | grep shop1"


def _open_shop(hub: Node, shop: NatSite) -> None:
    """The service `till` stands in for SSH."""
    shop.join(hub, "-branch -outbound-only -service till")
    hub.run("proconsul intention create dc:dc1/admin till")
    shop.run(f"{TILL} shop1 > till.log 2>&1 &")
    output = shop.until("proconsul services add -dir own till -port 8080")
    (command,) = re.findall(r"connect envoy .*", output)
    shop.commands["sidecar"] = command
    _start_sidecar(shop)
    hub.until(CALL)


def _start_sidecar(shop: NatSite) -> None:
    command = f"until proconsul {shop.commands['sidecar']}; do sleep 2; done"
    shop.run(f"(unset CONSUL_HTTP_TOKEN; {command}) >> sidecar.log 2>&1 & sidecar=$!; disown")


def _cut_power(shop: NatSite) -> None:
    shop.stop()
    shop.start("agent", "connect")
    _start_sidecar(shop)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("mistake", "error"),
    [
        ("ports {", "failed to parse"),
        pytest.param('client_addr = "192.0.2.9"', "not an address", marks=pytest.mark.nightly),
        pytest.param("ports { dns = 8080 }", "cannot listen", marks=pytest.mark.nightly),
    ],
    ids=["syntax", "address", "port"],
)
def test_a_shop_returns_after_a_mistake_in_its_file_and_a_power_cut(
    tmp_path: Path, mistake: str, error: str
) -> None:
    with nat_sites(tmp_path, "shop1") as (hub, (shop,)):
        _open_shop(hub, shop)
        shop.run("""echo 'node_meta { rack = "7" }' > own/config/local.hcl; proconsul reload""")
        shop.run(f"echo '{mistake}' > own/config/local.hcl")
        shop.stop("agent")
        if error == "failed to parse":
            shop.run("! proconsul validate own/config")
            assert error in shop.run(f"! proconsul agent {shop.commands['agent']}")
        shop.start("agent")
        _cut_power(shop)

        hub.until(CALL)
        hub.until(f"{GET}/catalog/node/box?dc=shop1", '"rack": ?"7"')
        report = hub.until("! proconsul status -dir own shop1", "configuration-not-in-force")
        assert re.search(f"local.hcl.*not in force.*{error}", " ".join(report.split()))


@pytest.mark.nightly
def test_a_shop_follows_the_name_of_a_hub_that_returns_at_a_new_address(tmp_path: Path) -> None:
    with nat_sites(tmp_path, "shop1", hub_name=HUB_NAME) as (hub, (shop,)):
        _open_shop(hub, shop)
        for address, is_shop_off in (("10.9.0.51", False), ("10.9.0.52", True)):
            hub.stop()
            if is_shop_off:
                _cut_power(shop)  # It starts while the record still has the dead address.
            hub.shell.address = address
            hub.run(f"ip addr flush dev lan && ip addr add {address}/24 dev lan")
            assert not hub.set_up()
            hub.wait_until_ready()
            changed_at = time.monotonic()
            set_record(tmp_path, HUB_NAME, address)
            hub.until(CALL)
            print(f"[measured] calls {time.monotonic() - changed_at:.1f} s after the record")
            hub.until("proconsul federation status")


@pytest.mark.nightly
def test_the_image_of_a_client_starts_once_the_original_has_left(tmp_path: Path) -> None:
    peers.namespaces()
    with some_machines(tmp_path, range(1, 4)) as (first, second, third):
        server = Node(first, "dc1", "s1", "server")
        original = Node(second, "dc1", "c1", "client")
        copy = Node(third, "dc1", "c1", "client")
        assert not server.set_up()
        server.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        server.wait_until_ready()
        line = re.findall(
            r"proconsul1_\S+", server.until("proconsul federation invite -role client dc1")
        )[0]
        assert not original.set_up(f"-join {line}")
        original.until("grep -q 8300 own/data/last-run.json")
        moves = f"s|{second.directory}|{third.directory}|; s|{second.address}|{third.address}|"
        copy.run(f"cp -a {second.directory}/own . && sed -i '{moves}' own/config/*.hcl")
        copy.commands = {"agent": "-config-dir own/config"}
        copy.start()
        copy.until("test $(grep -c 'is fenced' agent.log) = 2")  # The second process waits.

        original.stop(signal="TERM")
        server.until("proconsul members", r"c1 +\S+ +left")
        time.sleep(LEFT_S)
        server.until("proconsul members", rf"c1 +{third.address}:8301 +alive")
