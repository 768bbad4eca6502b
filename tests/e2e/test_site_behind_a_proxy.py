"""A factory joins through Squid with the commands of how-to/add-a-site.md, real packages and OpenSSH."""

import base64
import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.dev import netns
from tests.e2e.bare_machines import SLOW_S, add_layer, boot, packages, steps_of
from tests.e2e.nat_sites import ROUTER_ADDRESS
from tests.e2e.proxied_site import HUB_NAME, ProxiedSite, proxied_site
from tests.e2e.typed_machines import until_seen
from tests.support import peers
from tests.support.squid import PASSWORD, USER

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1800)]

STEPS = steps_of("how-to/add-a-site.md")
SSH = (
    "ssh -n -o BatchMode=yes -o StrictHostKeyChecking=accept-new"
    " -o 'ProxyCommand=proconsul connect dial -service admin ssh.%h' factory"
)
CALL = "proconsul connect dial -service line erp.dc1 < /dev/null"
WAIT_S = 90.0
_INSTALL = "DEBIAN_FRONTEND=noninteractive apt-get install -y /mnt/*.deb"


@pytest.fixture
def site(tmp_path: Path, packages: Path) -> Iterator[ProxiedSite]:
    """Both machines run OpenSSH. At the hub, it stands for the service `erp`, since it sends a greeting."""
    installed = packages / "installed/upper"
    volume = f"{peers.debian_packages() / 'shop'}:/mnt:ro"
    add_layer(tmp_path / "ssh", _INSTALL, volume, root=Path(f"{installed}:{peers.debian_root()}"))
    with proxied_site(tmp_path) as found:
        boot([found.hub, found.factory], packages, tmp_path / "ssh/upper", installed)
        found.hub.types("hostname hub")
        found.factory.types("hostname box")
        yield found


def test_a_factory_joins_through_squid_and_returns_after_its_restart(site: ProxiedSite) -> None:
    _join(site)
    _add_services(site)
    _wait_for_calls(site)
    _keep_the_password_private(site)
    _idle_for_a_minute(site)
    site.squid.restart()
    _wait_for_calls(site)
    _change_the_password(site)


def test_a_site_follows_its_hub_to_port_443_and_is_moved_behind_the_proxy_over_ssh(
    site: ProxiedSite,
) -> None:
    hub, factory, squid, gate = site
    mapping = f"PREROUTING -p tcp --dport 443 -j DNAT --to {hub.address}:8443"
    gate.types(
        "echo 1 > /proc/sys/net/ipv4/ip_forward && iptables -t nat -A POSTROUTING -o lan -j MASQUERADE"
        " && iptables -A FORWARD -p tcp -m conntrack --ctorigdstport 8443 -j DROP"
        f" && iptables -t nat -A {mapping}"
    )
    netns.ip_batch([f"route add default via {ROUTER_ADDRESS}"], factory.namespace)
    factory.types(f"echo {hub.address} {HUB_NAME} >> /etc/hosts")
    hub.types(f"proconsul setup -role server,gateway -wan-address {HUB_NAME}", SLOW_S)
    (line,) = re.findall(r"proconsul1_\S+", hub.types(STEPS["invite_factory"], SLOW_S))
    join = f"proconsul setup -role server,gateway -via {HUB_NAME}:443 -wait 45s -join - <<< {line}"
    output, _ = factory.tries(join, SLOW_S)
    print(output)
    assert f"`{STEPS['hub_443'].strip()}`" in output
    assert "8300" not in output

    gate.types(f"iptables -t nat -D {mapping}")
    hub.types(STEPS["hub_443"], SLOW_S)
    until_seen(factory, "sleep 1; proconsul federation status && echo fine", "fine$", WAIT_S)
    _add_services(site)
    _wait_for_calls(site)

    factory.types(f"echo '{squid.url()}' > proxy.txt")
    print(hub.tries(f"{SSH} {STEPS['change_proxy'].strip()}", SLOW_S))
    gate.types("echo 0 > /proc/sys/net/ipv4/ip_forward")
    _wait_for_calls(site)
    assert "Nothing was changed" in factory.tries("proconsul setup -http-proxy none", SLOW_S)[0]
    gate.types("echo 1 > /proc/sys/net/ipv4/ip_forward")
    factory.types("proconsul setup -http-proxy none", SLOW_S)
    squid.stop()
    _wait_for_calls(site)


def _join(site: ProxiedSite) -> None:
    hub, factory, squid, _ = site
    hub.types(f"proconsul setup -role server,gateway -wan-address {HUB_NAME}", SLOW_S)
    (line,) = re.findall(r"proconsul1_\S+", hub.types(STEPS["invite_factory"], SLOW_S))
    join = f"{STEPS['join_factory'].strip().splitlines()[-1]} <<< "
    factory.types(f"(umask 077; echo '{squid.url()}' > proxy.txt)")
    assert "forbids the port" in factory.tries(join + line)[0]

    assert "listens at port 443" in hub.types(STEPS["hub_443"], SLOW_S)
    for port in (443, 8443):
        hub.types(f"true < /dev/tcp/{hub.address}/{port}")
    (line,) = re.findall(r"proconsul1_\S+", hub.types(STEPS["invite_factory"], SLOW_S))
    direct = f"HTTPS_PROXY='{squid.url()}' proconsul setup -role server,gateway -join - <<< {line}"
    assert "add `-http-proxy env`" in factory.tries(direct, SLOW_S)[0]
    factory.types(f"echo '{squid.url('wrong')}' > proxy.txt")
    assert "refuses the user or the password" in factory.tries(join + line)[0]
    factory.types(f"echo '{squid.url()}' > proxy.txt")
    assert "reaches its gateway through its tunnels" in factory.types(join + line, SLOW_S)
    factory.types("rm proxy.txt")


def _add_services(site: ProxiedSite) -> None:
    hub, factory, *_ = site
    hub.types("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
    factory.types(f"mkdir -p .ssh; echo '{hub.types('cat .ssh/*.pub')}' > .ssh/authorized_keys")
    hub.types("proconsul intention create dc:dc1/admin ssh")
    hub.types("proconsul intention create dc:factory/line erp")
    hub.types("proconsul services add erp -port 22 -protocol tcp", SLOW_S)
    factory.types("proconsul services add ssh -port 22 -protocol tcp", SLOW_S)


def _wait_for_calls(site: ProxiedSite) -> None:
    until_seen(site.hub, f"sleep 1; {SSH} hostname", "box$", WAIT_S)
    until_seen(site.factory, f"sleep 1; {CALL}", "SSH-2.0", WAIT_S)
    for machine in (site.hub, site.factory):
        until_seen(machine, "sleep 1; proconsul federation status && echo fine", "fine$", WAIT_S)


def _keep_the_password_private(site: ProxiedSite) -> None:
    factory = site.factory
    assert factory.types("stat -c '%a %U %G' /etc/proconsul-http-proxy") == (
        "440 proconsul proconsul-gateway"
    )
    factory.types("proconsul debug -duration 10s -interval 5s -archive=false -output dump", SLOW_S)
    admin = "GET /config_dump HTTP/1.1\\r\\nHost: a\\r\\nConnection: close\\r\\n\\r\\n"
    factory.types(
        "python3 -c 'import socket, sys; s = socket.socket(socket.AF_UNIX);"
        f' s.connect("/run/proconsul-gateway/admin.sock"); s.send(b"{admin}");'
        ' sys.stdout.buffer.write(s.makefile("rb").read())\' > dump/envoy'
    )
    factory.types("grep -q tunnel-dial dump/envoy")
    factory.tries("cat /proc/[0-9]*/{cmdline,environ} > dump/processes")
    basic = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
    words = " ".join(f"-e {word}" for word in ("s3cret", basic, b"s3cret".hex()))
    places = "dump /run/*.log /etc/proconsul /etc/systemd /var/lib/proconsul"
    assert factory.tries(f"grep -rlF {words} {places}") == ("", 1)
    factory.types(f"grep -qF {words} /etc/proconsul-http-proxy")


def _idle_for_a_minute(site: ProxiedSite) -> None:
    """Squid's timeout ends every tunnel that was idle, and each first attempt must still work."""
    time.sleep(65)
    for _ in range(5):
        assert site.hub.types(f"{SSH} hostname") == "box"
    assert "SSH-2.0" in site.factory.types(CALL)


def _change_the_password(site: ProxiedSite) -> None:
    hub, factory, squid, _ = site
    factory.types(f"echo '{squid.url('new')}' > proxy.txt")
    refusal, status = hub.tries(f"{SSH} {STEPS['change_proxy'].strip()}", SLOW_S)
    assert status == 1
    assert "Nothing was changed" in refusal
    squid.restart("new")
    until_seen(factory, "proconsul federation status -format json", "proxy-wants-password", WAIT_S)
    assert "refuses the user or the password" in factory.tries("proconsul status", SLOW_S)[0]
    processes = "systemctl show -p MainPID proconsul proconsul-gateway"
    before = factory.types(processes)
    factory.types(STEPS["change_proxy"], SLOW_S)
    assert factory.types(processes) == before
    _wait_for_calls(site)
