"""The accounts that release 0.5.0 makes in a real sshd are locked by an upgrade, and then taken over."""

from pathlib import Path

import pytest

from tests.e2e.bare_machines import boot, packages
from tests.e2e.setup_federation import Node
from tests.e2e.ssh_laptop import Laptop, fingerprint_in, layers_with_sshd, save
from tests.e2e.typed_machines import some_machines
from tests.support.previous_build import extract_previous

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]

_ADD_ACCOUNT = (
    "PYTHONPATH=/mnt/machines/src /usr/lib/proconsul/bin/python -m proconsul"
    " people add -identity contractor -expires 30d -ssh-key key.pub"
)
_UPGRADE = "apt-get install -y --reinstall ./new/proconsul_*.deb"
_PID = "systemctl show --value -p MainPID proconsul-ssh"


def test_an_upgrade_ends_the_old_sessions_and_setup_takes_the_people_over(
    tmp_path: Path, packages: Path
) -> None:
    extract_previous(tmp_path)
    with some_machines(tmp_path, (1, 2)) as (machine, shell):
        boot([machine], packages, *layers_with_sshd(tmp_path / "sshd", packages))
        hub = Node(machine, "dc1", "hub", "server")
        laptop = Laptop(shell, f"{machine.address} hub")
        hub.run("hostname hub; proconsul setup")
        save(hub, "key.pub", laptop.key)
        hub.run("useradd -m olga && install -D -o olga key.pub /home/olga/.ssh/authorized_keys")
        _log_in(hub, laptop, "olga")
        _lock_by_the_package_and_by_the_unit(hub, laptop)
        _refuse_whatever_sshd_allows(hub, laptop)
        _take_over(hub, laptop)
        assert "ended" not in laptop.run("cat olga.log")


def _log_in(hub: Node, laptop: Laptop, user: str) -> None:
    laptop.until("ssh-keyscan hub | grep -q ed25519")
    laptop.open_terminal(user, f"ssh -N {user}@hub")
    hub.until(f"pgrep -u {user} sshd")


def _lock_by_the_package_and_by_the_unit(hub: Node, laptop: Laptop) -> None:
    hub.run(f"{_ADD_ACCOUNT} carl && {_ADD_ACCOUNT} rita")
    _log_in(hub, laptop, "carl")
    assert "carl, rita can still use sshd" in hub.run("! proconsul status")
    hub.run(f"systemctl stop proconsul && {_UPGRADE}")
    laptop.until("cat carl.log", "ended with 255")
    hub.run("systemctl start proconsul")
    hub.until("proconsul people remove rita")

    hub.run(f"{_ADD_ACCOUNT} dora")
    _log_in(hub, laptop, "dora")
    hub.run("systemctl restart proconsul")  # as after an upgrade by pip or uv
    laptop.until("cat dora.log", "ended with 255")
    hub.until("proconsul status", "locked.*carl, dora, rita.*proconsul setup -role ssh")
    assert "proconsul_people" not in hub.run("nft list tables")


def _refuse_whatever_sshd_allows(hub: Node, laptop: Laptop) -> None:
    hub.run("install -m 644 key.pub /etc/ssh/everybody")
    for pam in "yes", "no":
        settings = f"UsePAM {pam}\nAuthorizedKeysFile /etc/ssh/everybody"
        save(hub, "/etc/ssh/sshd_config", settings)
        hub.run("systemctl restart ssh")
        laptop.until("ssh -n root@hub true")
        assert "124" not in laptop.run("timeout 10 ssh -nN carl@hub; echo status $?")


def _take_over(hub: Node, laptop: Laptop) -> None:
    output = hub.run("proconsul setup -role ssh")
    assert "ssh -N -p 2222 -L 5020:SERVICE.SITE:PORT carl@ENTRANCE" in output
    assert "Not taken over: rita: this person was removed" in output
    assert hub.run("! getent passwd carl dora rita && ls /etc/ssh/sshd_config.d") == ""
    hub.until("proconsul status", "2 people have valid keys")
    laptop.open_terminal("carl", "ssh -p 2222 carl@hub")
    laptop.until("cat carl.log", "Welcome, carl. Your access as contractor")
    assert "Permission denied" in laptop.refused("ssh -p 2222 rita@hub")

    pid = hub.run(_PID)
    hub.run(_UPGRADE)
    hub.until(f"test $({_PID}) != {pid} && proconsul status")
    assert laptop.host_key_at("hub", 2222) == fingerprint_in(output)
