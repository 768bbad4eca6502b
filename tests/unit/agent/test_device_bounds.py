"""What a machine learns from its kernel about the address of a device."""

import errno
from unittest.mock import Mock

import pytest

from proconsul.agent.devices.files import MachineSettings, StoredDevices
from proconsul.agent.devices.keeper import own_addresses
from proconsul.agent.devices.plan import ServingFacts, plan
from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.net import local_addresses


def test_without_a_free_descriptor_only_the_served_addresses_count_as_those_of_other_hosts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    exhausted = Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
    monkeypatch.setattr(local_addresses, "socket", Mock(socket=exhausted))
    assert own_addresses({"192.0.2.7", "192.0.2.8"}, served={"192.0.2.7"}) == {"192.0.2.8"}


def test_the_kernel_knows_the_broadcast_address_of_a_subnet() -> None:
    assert local_addresses.is_broadcast("127.255.255.255")
    assert not any(map(local_addresses.is_broadcast, ("127.0.0.255", "::1", "plc.test")))


def test_no_host_name_leads_datagrams_to_a_broadcast_address() -> None:
    answers = {"named": ("10.0.255.255",), "attached": ("10.0.1.255",), "host": ("10.0.2.255",)}
    facts = ServingFacts(
        networks=("10.0.0.0/16",),
        devices=tuple(Device(name=name, address=name, ports=["161/udp"]) for name in answers),
        machine=MachineSettings("digest", ("0.0.0.0/0",)),
        answers=answers,
        broadcasts=frozenset({"10.0.1.255"}),
    )
    state, refusals = plan(facts, StoredDevices(), iter([21000]))
    assert list(state.served) == ["host"]
    assert all("broadcast address" in refusals[name].reason for name in ("named", "attached"))
