"""`services list` says whom an adoption has locked out of a device."""

from pathlib import Path
from unittest.mock import Mock

from proconsul.cli.machine.service_list import lost_users
from proconsul.host.services import callers
from proconsul.host.services.callers import AllowedUsers


def test_only_an_adopted_device_that_had_users_is_named(tmp_path: Path) -> None:
    callers.store(tmp_path, "plc", AllowedUsers(("carl",)))
    callers.store(tmp_path, "cam", AllowedUsers())
    plc, hmi = lost_users(Mock(folder=tmp_path, directory=None), ["cam", "plc", "hmi"])
    assert "plc has lost its -allow-user. Before the adoption, only root, carl and" in plc
    assert "every local user could call" in hmi
