"""The deployments of how-to/services.md under real systemd and continuous calls, from both datacenters."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, install, packages, reboot, steps_of
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]

STEPS = steps_of("how-to/services.md")
APPLICATION = """cat > /etc/systemd/system/{unit}.service <<END
[Unit]
Before=proconsul-sidecar@{id}.service
[Service]
ExecStart=/usr/local/sbin/traffic serve {port}
[Install]
WantedBy=multi-user.target
END
systemctl enable --now {unit}; until curl -s localhost:{port}; do sleep 0.2; done"""
CALLS = "traffic POST 127.0.0.1:20000/{fast,fast,slow,slow}"
WRITES = "TOKEN=$(cat /etc/proconsul/tokens/management) traffic PUT 127.0.0.1:8500/v1/kv/a?dc=dc2"
WITHOUT_AGENT = """systemctl stop proconsul
units="proconsul-gateway proconsul-sidecar@api-v2"
systemctl stop $units && systemctl start proconsul $units"""


@pytest.fixture
def machines(tmp_path: Path, packages: Path) -> Iterator[list[Machine]]:
    """Each has a gateway. m1 and m3 are the servers of dc1 and dc2, and call `api` on m3 and m4."""
    with some_machines(tmp_path, range(1, 5), only_gateways((1, 2), (3, 4))) as found:
        install(found, packages)
        m1, m2, m3, m4 = found
        for machine in found:
            machine.types(f"hostname m{machine.number}")
        m1.types("proconsul setup -role server,gateway", SLOW_S)
        for machine, datacenter, roles in (
            (m2, "dc1", "gateway"),
            (m3, "dc2", "server,gateway"),
            (m4, "dc2", "gateway"),
        ):
            invite = f"proconsul federation invite {datacenter} -role {roles}"
            (line,) = re.findall(r"proconsul1_\S+", m1.types(f"{invite} -service api -service web"))
            machine.types(f"proconsul setup -join - -role {roles} <<< {line}", SLOW_S)
        m1.types("proconsul intention create web api")
        for machine in (m3, m4):
            machine.types(APPLICATION.format(unit="application", id="api", port=8080))
            machine.types(
                "proconsul services add api -port 8080 -check /health -protocol http", SLOW_S
            )
        for machine in (m1, m3):
            machine.types(
                "proconsul services add web -port 3000 -upstream api.dc2 -separate", SLOW_S
            )
            until_seen(machine, "curl -s localhost:20000", "m4:8080", SLOW_S)
        yield found


@contextmanager
def _traffic(command: str, *callers: Machine) -> Iterator[list[str]]:
    """Afterwards, the list has a line for each request."""
    results: list[str] = []
    for machine in callers:
        machine.types(f"rm -f enough results; ({command}) >> results &")
        until_seen(machine, "cat results", "^200 ")
    yield results
    for machine in callers:
        results += machine.types(
            "touch enough; wait &> /dev/null; cat results", SLOW_S
        ).splitlines()
    print(f"{len(_failed(results))} of {len(results)} requests failed", _failed(results)[:20])


def _failed(results: list[str]) -> list[str]:
    return [line for line in results if not line.startswith("200 ")]


def test_a_rolling_deployment_and_a_rolling_restart_lose_no_request(
    machines: list[Machine],
) -> None:
    m1, _, m3, m4 = machines
    with _traffic(CALLS, m1, m3) as deployment:
        m4.types(STEPS["restart_application"], SLOW_S)
        for machine in (m3, m4):
            machine.types(APPLICATION.format(unit="new", id="api-v2", port=8081))
            if machine is m3:  # `remove` has to drain by itself on the other machine
                machine.types(STEPS["deploy"], SLOW_S)
            else:
                machine.types(STEPS["deploy"].partition("&&")[0], SLOW_S)
            machine.types(STEPS["finish"], SLOW_S)
            machine.types("systemctl disable --now application")
    with _traffic(CALLS, m1, m3) as restarts:
        for machine in machines:
            machine.types(STEPS["restart_units"], SLOW_S)
        reboot(m4)
        m4.types(WITHOUT_AGENT, SLOW_S)
    with _traffic(WRITES, m1) as writes:
        for machine in machines:
            machine.types("systemctl restart proconsul-gateway", SLOW_S)
    _check_a_drain_outlasts_a_restart(m4, other=m3)
    with _traffic(CALLS, m3) as control:
        m3.types("systemctl kill -s KILL proconsul-sidecar@api-v2")

    assert not _failed(deployment + restarts + writes)
    assert {line.split("'")[1] for line in restarts} >= {"m3:8081", "m4:8081"}
    assert _failed(control)


def _check_a_drain_outlasts_a_restart(machine: Machine, other: Machine) -> None:
    machine.types("proconsul services drain api && proconsul services drain mesh-gateway", SLOW_S)
    machine.types(STEPS["restart_units"], SLOW_S)
    status = machine.tries("proconsul status")[0]
    assert re.findall(r"Service (\S+) +drained", status) == ["api-v2", "mesh-gateway"], status
    assert "only healthy instance" in other.tries("proconsul services drain api")[0]
