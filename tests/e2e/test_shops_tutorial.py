"""tutorials/shops.md under real systemd, with three shops behind NAT, OpenSSH, Ansible and alerts.

The test never types at a shop. A box gets its script before it boots, and a unit stands in for cloud-init.
"""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.e2e.bare_machines import (
    SLOW_S,
    add_layer,
    boot,
    packages,
    power_off,
    power_on,
    steps_of,
)
from tests.e2e.nat_sites import behind, start_router
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(2400)]

PAGE = "tutorials/shops.md"
STEPS = steps_of(PAGE) | steps_of("how-to/monitoring.md")
SHOPS = ("shop1", "shop2", "shop3")
ALERT_S = 420.0
_INSTALL = "DEBIAN_FRONTEND=noninteractive apt-get install -y /mnt/*.deb"
_RECORD = """
echo 10.9.0.1 hub.example.com >> /etc/hosts
echo 10.9.0.5 hub2.example.com >> /etc/hosts
echo 10.9.0.6 hub3.example.com >> /etc/hosts"""
_CHAT = """
cat > chat.py <<'EOF'
import http.server, json
class Chat(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["title"], flush=True)
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(("127.0.0.1", 9099), Chat).serve_forever()
EOF
systemd-run -p StandardOutput=append:/run/chat -p StandardError=null python3 $PWD/chat.py
until (: < /dev/tcp/127.0.0.1/9099); do sleep 0.2; done
URL=json://127.0.0.1:9099"""
_FIRST_BOOT = """
rm /etc/ssh/ssh_host_*
mkdir /etc/systemd/system/ssh.service.d
cat > /etc/systemd/system/ssh.service.d/host-keys.conf <<EOF
[Service]
ExecStartPre=
ExecStartPre=ssh-keygen -A
EOF
cat > /etc/systemd/system/first-boot.service <<EOF
[Unit]
After=ssh.service
[Service]
ExecStart=/user-data
StandardOutput=append:/run/first-boot.log
[Install]
WantedBy=multi-user.target
EOF
systemctl enable first-boot"""


class Retailer(ExitStack):
    """The hub, the shops' routers, and the boxes that have been sent out."""

    def __init__(self, directory: Path, packages: Path, shop_layer: Path | None = None) -> None:
        """`shop_layer` has another installation of proconsul for the boxes."""
        super().__init__()
        self._directory = directory
        self._packages = packages
        self._hub_layer = packages / "installed/upper"
        self._shop_layer = shop_layer or self._hub_layer
        self._boxes: dict[str, tuple[Machine, ExitStack]] = {}
        self._routers: dict[str, Machine] = {}
        self._sent = 0
        self._titles: list[str] = []
        self.untyped = set(STEPS)

    def start(self) -> None:
        for kind, layer, script in (
            ("hub", self._hub_layer, _INSTALL + _RECORD),
            ("shop", self._shop_layer, _INSTALL + _FIRST_BOOT + _RECORD),
        ):
            below = Path(f"{layer}:{peers.debian_root()}")
            volume = f"{peers.debian_packages() / kind}:/mnt:ro"
            add_layer(self._directory / kind, script, volume, root=below)
        machines = some_machines(self._directory, range(1, 7), only_gateways((1, 5, 6)))
        self.hub, *routers, hub2, hub3 = self.enter_context(machines)
        self._further_hubs = {"hub2": hub2, "hub3": hub3}
        self._routers = dict(zip(SHOPS, routers, strict=True))
        for router in routers:
            start_router(router)
        boot([self.hub], self._packages, self._directory / "hub/upper", self._hub_layer)
        self.hub.types("hostname hub")

    def types(self, step: str) -> str:
        """Types a step, of which every command has to succeed."""
        self.untyped.discard(step)
        output = self.hub.types(f"trap 'echo FAILED: $BASH_COMMAND' ERR\n{STEPS[step]}", SLOW_S * 2)
        self.hub.types("trap - ERR")
        print(output)
        assert "FAILED:" not in output, output
        return output

    def until(self, step: str, wanted: str) -> str:
        self.untyped.discard(step)
        output = until_seen(self.hub, f"sleep 2; {STEPS[step]}", wanted, SLOW_S * 2)
        print(output)
        return output

    def join_further_hubs(self, invitation: str) -> None:
        self.untyped.discard("join_hub")
        for name, machine in self._further_hubs.items():
            boot([machine], self._packages, self._hub_layer)
            machine.types(f"hostname {name}{_RECORD}")
            print(machine.types(f"{STEPS['join_hub'].strip()} <<< {invitation}", SLOW_S))

    def send_box(self, shop: str) -> None:
        """Boots a new box in a shop, with the script that the hub has written for it."""
        self._sent += 1
        seed = self._directory / f"seed{self._sent}"
        seed.mkdir()
        (seed / "user-data").write_text(self.hub.types(f"cat {shop}.sh") + "\n")
        (seed / "user-data").chmod(0o700)
        stack = self.enter_context(ExitStack())
        directory = self._directory / f"box{self._sent}"
        box = stack.enter_context(behind(self._routers[shop], directory, 100 + self._sent))
        self._boxes[shop] = (box, stack)
        boot([box], self._packages, seed, self._directory / "shop/upper", self._shop_layer)

    @contextmanager
    def switched_off(self, shop: str) -> Iterator[None]:
        """Cuts the power of a box, and boots it again afterwards."""
        self.hub.types(f"ssh -n {shop} systemctl disable first-boot")  # cloud-init runs once
        box, _ = self._boxes[shop]
        power_off(box)
        yield
        power_on(box)

    def pull_plug(self, shop: str) -> None:
        box, stack = self._boxes.pop(shop)
        box.types("ip link delete lan")  # A dead box sends no resets.
        power_off(box)
        stack.close()

    def wait_for_first_boot(self, shop: str) -> None:
        state = f"ssh -n -o BatchMode=yes {shop} systemctl is-active first-boot"
        until_seen(self.hub, f"sleep 3; {state}", "inactive$", SLOW_S * 2)

    def wait_for_message(self, title: str) -> None:
        """Waits until the chat has exactly one more message, whose title matches."""
        self._titles.append(title)
        expected = ";".join(self._titles)
        until_seen(self.hub, "sleep 3; paste -sd';' /run/chat", f"^{expected}$", ALERT_S)

    def wait_for_alerts(self, *wanted: tuple[str, str, str]) -> None:
        """Waits until exactly these fire, each with its name, site and service."""
        self.untyped.discard("alerts")
        row = '.labels | [.alertname, .site, .service // ""]'
        firing = f"jq -c '[.data.alerts[] | select(.state == \"firing\") | {row}] | sort'"
        expected = re.escape(json.dumps(sorted(wanted), separators=(",", ":")))
        command = f"sleep 3; {STEPS['alerts'].strip()} | {firing}"
        until_seen(self.hub, command, f"^{expected}$", ALERT_S)


@pytest.fixture
def retailer(tmp_path: Path, packages: Path) -> Iterator[Retailer]:
    with Retailer(tmp_path, packages) as found:
        found.start()
        yield found


def test_three_shops_are_run_from_the_hub(retailer: Retailer) -> None:
    _enrol(retailer)
    _deploy(retailer)
    _share_a_price(retailer)
    _alert_on_a_dead_till(retailer)
    _alert_on_a_device_and_on_the_gateway(retailer)
    _replace_a_box(retailer)
    _make_the_hub_redundant(retailer)
    assert not retailer.untyped


def _enrol(retailer: Retailer) -> None:
    for step in ("hub", "policy", "enrol", "ssh_config"):
        retailer.types(step)
    for shop in SHOPS:
        retailer.send_box(shop)
    for shop in SHOPS:
        retailer.wait_for_first_boot(shop)
    until_seen(retailer.hub, "sleep 2; proconsul federation status && echo fine", "fine$", SLOW_S)
    assert set(SHOPS) <= set(re.findall(r"shop\d", retailer.types("joined")))
    assert "proconsul" in retailer.types("ssh")
    for shop in SHOPS:
        assert shop in retailer.hub.types(f"ssh -n {shop} proconsul members")


def _deploy(retailer: Retailer) -> None:
    assert retailer.types("ansible").count("unreachable=0    failed=0") == len(SHOPS)
    retailer.until("call", "200 OK")
    refusal, status = retailer.hub.tries(STEPS["call"].replace("office", "admin"))
    assert status == 1
    assert "no intention allows the call" in refusal
    for target in ("ssh.shop2", "ssh.shop1"):  # Not even root in a shop may call as `admin`.
        dial = f"ssh -n shop1 proconsul connect dial -service admin {target}"
        assert retailer.hub.tries(dial)[0].startswith("Cannot reach")


def _share_a_price(retailer: Retailer) -> None:
    retailer.types("share")
    retailer.until("price", "^119$")
    refusal, status = retailer.hub.tries("ssh -n shop3 proconsul kv put prices/milk 1")
    assert status == 1
    assert "dc1" in refusal


def _alert_on_a_dead_till(retailer: Retailer) -> None:
    retailer.hub.types(_CHAT)
    assert "receiver 1 (json): delivered" in retailer.types("receivers")
    retailer.wait_for_message("Test of alerts")
    retailer.types("prometheus")
    sites_up = "curl -s localhost:9090/api/v1/query --data-urlencode 'query=sum(proconsul_site_up)'"
    until_seen(retailer.hub, f"sleep 2; {sites_up}", '"4"', SLOW_S)
    retailer.wait_for_alerts()
    retailer.types("stop")
    retailer.wait_for_alerts(("ConsulServiceDown", "shop1", "till"))
    retailer.wait_for_message("Problem: in shop1, till is down")
    retailer.until("diagnose", "till")
    retailer.types("repair")
    retailer.wait_for_message("Ended: in shop1, till is down")
    retailer.wait_for_alerts()


def _alert_on_a_device_and_on_the_gateway(retailer: Retailer) -> None:
    """The tutorial has neither. Nobody calls the device, and the gateway cuts off all three shops."""
    hub = retailer.hub
    start = "ssh -n shop3 systemd-run -u device python3 -m http.server -b 127.0.0.2 5020"
    hub.types(f"{start} && proconsul machines grant shop3/box plc", SLOW_S)
    add = "ssh -n shop3 proconsul services add plc -external 127.0.0.2:5020"
    until_seen(hub, f"sleep 2; {add} && echo fine", "fine$", SLOW_S)
    hub.types("ssh -n shop3 systemctl stop device")
    retailer.wait_for_message("Problem: in shop3, plc is down")
    hub.types(start)
    retailer.wait_for_message("Ended: in shop3, plc is down")
    hub.types("systemctl stop proconsul-gateway", SLOW_S)
    retailer.wait_for_message("Problem: in dc1, [^;]*")
    hub.types("systemctl start proconsul-gateway", SLOW_S)
    retailer.wait_for_message("Ended: in dc1, [^;]*")
    print(hub.types("cat /run/chat"))


def _replace_a_box(retailer: Retailer) -> None:
    hub = retailer.hub
    retailer.pull_plug("shop2")
    hub.types("proconsul kv put prices/milk 125")
    retailer.wait_for_alerts(("ConsulSiteSilent", "shop2", ""))
    retailer.wait_for_message("Problem: shop2 does not report")
    assert "shop2 does not respond" in hub.tries("ssh -n shop2 true")[0]
    assert "till" in retailer.types("replace")
    retailer.send_box("shop2")
    retailer.wait_for_first_boot("shop2")
    assert "till" in hub.types("proconsul catalog services -datacenter shop2")
    assert "unreachable=0    failed=0" in retailer.types("redeploy")
    until_seen(hub, STEPS["call"].replace("shop1", "shop2"), "200 OK", SLOW_S)
    until_seen(hub, STEPS["price"].replace("shop3", "shop2"), "^125$", SLOW_S)
    retailer.wait_for_alerts()
    until_seen(hub, "sleep 3; cat /run/chat", "Ended: shop2 does not report", ALERT_S)
    until_seen(hub, "sleep 2; proconsul federation status && echo fine", "fine$", SLOW_S)


def _make_the_hub_redundant(retailer: Retailer) -> None:
    hub = retailer.hub
    assert hub.tries(STEPS["what_if"])[1] == 1
    (invitation,) = re.findall(r"proconsul1_\S+", retailer.types("invite_hubs"))
    retailer.join_further_hubs(invitation)
    until_seen(hub, f"sleep 2; {STEPS['what_if'].strip()} && echo fine", "fine$", SLOW_S)
    until_seen(hub, "sleep 2; proconsul federation status", "hub3 has no receivers", SLOW_S)
    for step in ("what_if", "drill"):
        retailer.types(step)
    until_seen(hub, "sleep 2; proconsul federation status && echo fine", "fine$", SLOW_S)
