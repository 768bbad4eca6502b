"""A machine that cannot ask its kernel about an address neither begins nor stops serving it."""

import errno
from unittest.mock import Mock

import pytest

from proconsul.agent.devices.keeper import own_addresses
from proconsul.net import local_addresses


def test_without_a_free_descriptor_only_the_served_addresses_count_as_those_of_other_hosts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    exhausted = Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
    monkeypatch.setattr(local_addresses, "socket", Mock(socket=exhausted))
    assert own_addresses({"192.0.2.7", "192.0.2.8"}, served={"192.0.2.7"}) == {"192.0.2.8"}
