"""`agent` waits for an address that the machine may still get, and for nothing else."""

from functools import partial
from ipaddress import ip_address

import pytest

from proconsul.cli.agent import address_wait
from proconsul.config.load import load_config
from proconsul.config.sockaddr import Interface
from proconsul.util.errors import ConfigError

FLAGS = "-data-dir=/nonexistent", "-node=n1"


@pytest.mark.parametrize(
    "flags",
    [
        [],
        ['-bind={{ GetInterfaceIP "lan" }}'],
        ['-bind={{ GetAllInterfaces | offset -1 | attr "address" }}'],
        ['-bind={{ GetAllInterfaces | include "network" "10.0.0.0/8" | attr "address" }}'],
        ["-bind=10.0.0.7"],
        ["-advertise=10.0.0.7", "-client=10.0.0.7"],
    ],
)
def test_the_wait_ends_with_the_address(flags: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    table: list[Interface] = []

    def connect(report: str) -> None:
        assert report.startswith("Waiting for an address")
        table.append(Interface("lan", ip_address("10.0.0.7"), True, 24))

    monkeypatch.setattr(address_wait, "POLL_S", 0.001)
    monkeypatch.setattr(address_wait, "load_config", partial(load_config, interfaces=table.copy))
    monkeypatch.setattr(address_wait, "is_unassigned", lambda ip: ip == "10.0.0.7" and not table)
    loaded = address_wait.load_with_addresses([*FLAGS, *flags], connect)
    assert table
    assert loaded.config.addresses.advertise == "10.0.0.7"


@pytest.mark.parametrize("bind", ["", "nonsense", "{{ Nonsense }}"])
def test_a_setting_that_can_never_work_is_an_error(bind: str) -> None:
    with pytest.raises(ConfigError, match="bind_addr"):
        address_wait.load_with_addresses([*FLAGS, f"-bind={bind}"], pytest.fail)


@pytest.mark.parametrize(("join", "own"), [("10.0.0.1", "10.0.0.7"), ("127.0.0.2", "127.0.0.1")])
def test_loopback_is_no_default_for_joining_other_machines(
    join: str, own: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = [Interface("lo", ip_address("127.0.0.1"), True, 8)]
    lan = Interface("lan", ip_address("10.0.0.7"), True, 24)
    monkeypatch.setattr(address_wait, "POLL_S", 0.001)
    monkeypatch.setattr(address_wait, "load_config", partial(load_config, interfaces=table.copy))
    monkeypatch.setattr("proconsul.config.sockaddr.interfaces", table.copy)
    flags = [*FLAGS, f"-retry-join={join}"]
    loaded = address_wait.load_with_addresses(flags, lambda _: table.append(lan))
    assert loaded.config.addresses.advertise == own
