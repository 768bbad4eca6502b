"""The workflows, the compose file and the packages' scripts pass the checks of their own tools."""

import pytest

from tests.e2e.bare_machines import IN_ROOT, ROOT, run
from tests.e2e.containers import compose_services
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.ci]


def test_actionlint_accepts_the_workflows() -> None:
    workflows = ROOT.glob(".github/workflows/*.yml")
    run(peers.actionlint(), f"-shellcheck={peers.shellcheck()}", *workflows)


def test_shellcheck_accepts_the_scripts() -> None:
    scripts = [*ROOT.glob("packaging/*.sh"), *ROOT.glob("packaging/debian/*/p*")]
    run(peers.shellcheck(), IN_ROOT, ROOT / "scripts/get-debian-root", *scripts)


def test_compose_accepts_its_file_which_publishes_ports_on_loopback_only() -> None:
    ports = [port for service in compose_services().values() for port in service.get("ports", ())]
    assert {port["host_ip"] for port in ports} == {"127.0.0.1"}
