"""Root takes only addresses and ports of declared devices from the agent."""

from pathlib import Path

import pytest

from proconsul.host import texts
from proconsul.host.firewall import tables
from proconsul.host.services import declared, enforcement
from proconsul.util.defaults import DEVICE_ADDRESSES_FILE
from tests.support.fake_firewall import FakeFirewall

OWN = "192.0.2.2"


@pytest.fixture
def addresses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(texts, "DATA_DIRECTORY", tmp_path)
    monkeypatch.setattr(declared, "is_own", lambda ip: str(ip) == OWN)
    return tmp_path / DEVICE_ADDRESSES_FILE


def test_only_valid_lines_of_a_regular_file_count(addresses: Path) -> None:
    invalid = ("127.0.0.1 22", "0.0.0.0 22", "plc.test 80", "192.0.2.9 0", "192.0.2.9 80 }", "é")
    addresses.write_text("\n".join((*invalid, "192.0.2.7 502,161/udp", "fd00::7 80-81")))
    found = [row.ports.at(str(row.ip)) for row in declared.read_addresses()]
    assert found == ["192.0.2.7:502,161/udp", "[fd00::7]:80-81"]

    addresses.symlink_to(addresses.rename(addresses.with_name("other")))
    assert declared.read_addresses() == []


def test_login_users_lose_a_device_and_envoy_never_reaches_this_machine(
    addresses: Path, firewall: FakeFirewall
) -> None:
    addresses.write_text(f"192.0.2.7 502,161/udp\n{OWN} 22\n")
    guards = declared.guards_of(declared.read_addresses())
    guarded = {(str(row.port.ip), row.port.number, row.port.transport) for row in guards.callers}
    assert guarded == {("192.0.2.7", 502, "tcp"), ("192.0.2.7", 161, "udp")}
    assert all(0 in row.users and 1000 not in row.users for row in guards.callers)

    enforcement.enforce(addresses.parent)
    for key in ("192.0.2.7 . 502", f"{OWN} . 22"):
        (rule,) = firewall.rules_at(tables.SERVICES, key)
        assert rule.endswith("61184-65519 } fib daddr type local reject with tcp reset")
