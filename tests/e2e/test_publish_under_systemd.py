"""how-to/publish.md under real systemd, with Pebble as the CA and continuous visitors."""

import base64
import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.dev import netns
from tests.e2e.bare_machines import SLOW_S, STAND_INS, install, packages, reboot, steps_of
from tests.e2e.test_drain_under_systemd import APPLICATION, _failed, _traffic
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.pebble import Pebble

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]

STEPS = steps_of("how-to/publish.md")
SITE = "https://shop.example.com"
CALLS = f"{STAND_INS}/traffic POST {SITE}/{{fast,fast,slow,slow,new,new}}"
CURL = "curl -sS -m 20 --noproxy '*' --cacert root.pem"
SERIAL = f"{CURL} -o /dev/null -w '%{{certs}}' {SITE} | grep -m1 Serial"
KEYS = base64.b64encode(b'{"keys": [{"kty": "oct", "alg": "HS256", "k": "c2VjcmV0"}]}').decode()
PROVIDER = {"Kind": "jwt-provider", "Name": "login", "JSONWebKeySet": {"Local": {"JWKS": KEYS}}}
FIREWALL = only_gateways((2, 4)).replace(
    "-A INPUT -i lan -j DROP",
    """-A INPUT -d 10.9.0.1 -p tcp --dport 80 -j ACCEPT
-A INPUT -d 10.9.0.1,10.9.0.4 -p tcp --dport 443 -j ACCEPT
-A INPUT -d 10.9.0.3 -j ACCEPT
-A INPUT -i lan -j DROP""",
)


@pytest.fixture
def machines(tmp_path: Path, packages: Path) -> Iterator[list[Machine]]:
    """m1 is dc1, m2 is dc2 with `web`, the third machine is the internet, and m4 is not set up."""
    with some_machines(tmp_path, range(1, 5), FIREWALL) as found:
        m1, m2, internet, m4 = found
        install([m1, m2, m4], packages)
        m1.types("hostname m1; proconsul setup -role server,gateway", SLOW_S)
        invite = "proconsul federation invite dc2 -service web -service api"
        (line,) = re.findall(r"proconsul1_\S+", m1.types(invite))
        m2.types(f"hostname m2; proconsul setup -join - -role server,gateway <<< {line}", SLOW_S)
        for name, port in (("web", 8080), ("api", 8090)):
            m2.types(APPLICATION.format(unit=name, id=name, port=port))
            m2.types(f"proconsul services add {name} -port {port} -check /health", SLOW_S)
        internet.types(f"echo {m1.address} shop.example.com www.example.com > hosts")
        internet.types("exec unshare --mount bash --norc")
        internet.types("mount --bind hosts /etc/hosts && export SSL_CERT_FILE=$PWD/root.pem")
        yield found


@pytest.fixture
def ca(machines: list[Machine], tmp_path: Path) -> Iterator[Pebble]:
    m1, _, internet, _ = machines
    with Pebble(
        tmp_path / "pebble",
        lifetime_s=120,
        host=internet.address,
        resolves_to=m1.address,
        prefix=netns.command(internet.namespace, []),
    ) as pebble:
        (internet.directory / "root.pem").write_text(pebble.root_pem())
        m1.types(f"echo {shlex.quote(pebble.ca_file.read_text())} > pebble.pem")
        yield pebble


def test_two_commands_publish_a_site_that_loses_no_call(
    machines: list[Machine], ca: Pebble
) -> None:
    m1, m2, internet, m4 = machines
    _become_an_edge(m1)
    of_pebble = f"-agree-to-terms -acme-directory {ca.directory_url} -acme-ca-file pebble.pem"
    assert "works at m1" in m1.types(f"{STEPS['publish'].strip()} {of_pebble}", SLOW_S)
    assert internet.types(f"{CURL} {SITE}") == "m2:8080"
    assert (
        internet.types(f"{CURL} -L -w ' %{{url_effective}}' shop.example.com") == f"m2:8080 {SITE}/"
    )
    m1.types("curl -sSk --resolve shop.example.com:443:[::1] " + SITE)

    files = TestAuthority(internet.directory).issue("shop", ["shop.example.com"])
    internet.types(f"cat {files.ca} >> root.pem")
    with _traffic(CALLS, internet) as calls:
        serial = internet.types(SERIAL)
        _publish_a_service_with_callers(m1)
        _change_routes(m1, internet, ca)
        m2.types(APPLICATION.format(unit="new", id="web-v2", port=8081))
        deploying = steps_of("how-to/services.md")
        for step in ("deploy", "finish"):
            m2.types(deploying[step].replace("api", "web"), SLOW_S)
        m2.types("systemctl disable --now web")
        until_seen(internet, f"sleep 2; {SERIAL}", f"^(?!{serial})Serial", SLOW_S)
        _switch_to_files_and_back(m1, files, of_pebble)
        m1.types("systemctl restart proconsul && proconsul setup", SLOW_S)
    with _traffic(CALLS, internet) as control:
        m1.types("systemctl kill -s KILL proconsul-edge")
    assert not _failed(calls)
    assert {line.split("'")[1] for line in calls} == {"m2:8080", "m2:8081"}
    assert _failed(control)

    reboot(m1)
    until_seen(internet, f"{CURL} {SITE}", "^m2:8081", SLOW_S)
    until_seen(m1, "proconsul status", "Service edge +healthy", SLOW_S)
    (line,) = re.findall(r"proconsul1_\S+", m1.types("proconsul federation invite -role edge dc2"))
    assert "as an edge of dc2" in m4.types(
        f"hostname m4; proconsul setup -join - <<< {line}", SLOW_S
    )
    until_seen(internet, f"{CURL} --connect-to ::{m4.address}: {SITE}", "^m2:8081")
    _drain_and_remove(m1, internet)


def _become_an_edge(machine: Machine) -> None:
    machine.types(APPLICATION.format(unit="squatter", id="none", port=80))
    assert "ss -ltnp sport 80" in machine.tries(STEPS["edge"], SLOW_S)[0]
    machine.types("systemctl disable --now squatter")
    gateway = "systemctl show -p MainPID proconsul-gateway"
    before = machine.types(gateway)
    assert "server and gateway and edge" in machine.types(STEPS["edge"], SLOW_S)
    assert machine.types(gateway) == before
    status = machine.types("cat /proc/$(systemctl show --value -p MainPID proconsul-edge)/status")
    assert re.search(r"Uid:\t[1-9].*CapBnd:\t0+400\n", status, re.DOTALL)
    assert "reserved" in machine.tries("proconsul services add edge -port 9", SLOW_S)[0]


def _publish_a_service_with_callers(machine: Machine) -> None:
    machine.types("proconsul intention create office api")
    machine.types("proconsul services add office -upstream api:5000", SLOW_S)
    until_seen(machine, "curl -s localhost:5000", "m2:8090", SLOW_S)
    with _traffic("traffic POST 127.0.0.1:5000/{fast,slow,new,new}", machine) as calls:
        assert "calls of office" in machine.tries(STEPS["path"], SLOW_S)[0]
        machine.types(f"{STEPS['path'].strip()} -protocol http", SLOW_S)
        until_seen(machine, "curl -si localhost:5000", "x-envoy-upstream-service-time")
        machine.types("curl -fsS localhost:5000/slow")  # It outlasts Envoy's drain time.
    assert not _failed(calls)


def _switch_to_files_and_back(machine: Machine, files: CertificateFiles, of_acme: str) -> None:
    both = Path(files.certificate).read_text() + Path(files.key).read_text()
    machine.types(f"echo {shlex.quote(both)} > own.pem")
    for options, deleted in (("-cert-file own.pem -key-file own.pem", "acme"), (of_acme, "inline")):
        output = machine.types(f"{STEPS['publish'].strip()} {options}", SLOW_S)
        assert f"Delete the {deleted}-certificate" in output


def _change_routes(machine: Machine, internet: Machine, ca: Pebble) -> None:
    assert internet.types(f"{CURL} {SITE}/api/a") == "m2:8090"
    assert "429" in internet.types(f"{CURL} -w '%{{http_code}}' '{SITE}/api/[1-200]'")
    preflight = "-X OPTIONS -H Origin:https://www.example.com -H Access-Control-Request-Method:PUT"
    until_seen(internet, f"{CURL} -i {preflight} {SITE}/api", "allow-origin: https://www")
    machine.types(f"proconsul config write - <<< {shlex.quote(json.dumps(PROVIDER))}")
    machine.types(f"{STEPS['path'].strip()} -jwt-provider login", SLOW_S)
    assert internet.types(f"{CURL} -o /dev/null -w '%{{http_code}}' {SITE}/api") == "401"
    ca.resolve_to(internet.address)
    output, status = machine.tries(f"{STEPS['host'].strip()} -wait 40s", SLOW_S)
    assert status, output
    assert "no certificate for www.example.com" in output
    ca.resolve_to(machine.address)
    machine.types(STEPS["host"], SLOW_S)
    assert internet.types(f"{CURL} https://www.example.com") == "m2:8080"
    machine.types(
        "proconsul services unpublish web -host www.example.com -keep-connections", SLOW_S
    )
    machine.types("proconsul services unpublish api", SLOW_S)
    until_seen(internet, f"{CURL} {SITE}/api/a", "^m2:8080")


def _drain_and_remove(machine: Machine, internet: Machine) -> None:
    ready = f"curl -fsS {machine.address}:8444/ready"
    machine.types(f"proconsul services drain -force edge && ! {ready}", SLOW_S)
    machine.types(f"proconsul services undrain edge && {ready}", SLOW_S)
    machine.types(STEPS["unpublish"], SLOW_S)
    until_seen(internet, f"{CURL} {SITE}", "Failed to connect", SLOW_S)
    assert not machine.types("proconsul config list -kind inline-certificate")
    read_token = (
        f"proconsul acl token read -self -token {machine.types('cat /etc/proconsul/tokens/edge')}"
    )
    machine.types(read_token)
    machine.types(STEPS["remove"], SLOW_S)
    machine.types(f"! systemctl is-active proconsul-edge && ! {read_token}")
    assert "edge" not in machine.types("proconsul catalog services")
