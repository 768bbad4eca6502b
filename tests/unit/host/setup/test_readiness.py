"""What `setup` advises while the machine is not ready."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.client import ApiError
from proconsul.host.setup import readiness
from proconsul.host.status.advice import remedy_on
from proconsul.host.status.observations import LocalMachine

MACHINE = LocalMachine(datacenter="dc2", node="box", address="", roles=(), folder=Path("/etc"))


@pytest.mark.parametrize(
    ("error", "names_ports"),
    [(ApiError("No known Consul servers", 500), True), (ApiError("ACL not found", 403), False)],
)
def test_the_ports_are_suspected_only_if_no_server_has_responded(
    error: ApiError, names_ports: bool
) -> None:
    client = Mock(**{"health.node.side_effect": error})
    finding = readiness._check_start(MACHINE, client, [])
    assert finding
    remedy = remedy_on(MACHINE, finding.remedy)
    assert str(error) in finding.reason
    assert "journalctl -u proconsul" in remedy
    assert ("8300" in remedy) == names_ports
