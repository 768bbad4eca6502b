"""Lets `people add -ssh-key` write its files. Stand-ins replace the users, sshd and the firewall."""

import os
import pwd
from pathlib import Path

import pytest

from proconsul.host import system
from proconsul.host.ssh_accounts import account as accounts
from proconsul.host.ssh_accounts import lifecycle, ports, sshd

PROGRAM = "/usr/bin/proconsul"
KEYS = [
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAINWfLjFpfpWUVsOSOP8cwGi6PThXNMBXvpSBWDwv2sZb",
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPLu3K2GBH9qSkAHrLZQNsOpBYrBfxm3itfM9H/iY1ki",
]
UNTIL_S = 1_900_000_000


def write(directory: Path) -> None:
    """Carl has withdrawn a key, and so has a former port. Dora signs in, and Emil's account is closed."""
    users: set[str] = set()

    def find_user(name: str) -> pwd.struct_passwd:
        if name not in users:
            raise KeyError(name)
        home = str(accounts.HOMES / name)
        return pwd.struct_passwd((name, "*", os.getuid(), os.getgid(), "", home, ""))

    def run_program(program: str, *arguments: str, stdin: str = "") -> str:
        if program == "useradd":
            users.add(arguments[-1])
        if program != "sshd":
            return ""
        user = arguments[-1].partition(",")[0].removeprefix("user=")
        lines = (sshd.CONFIG_DIRECTORY / f"0-proconsul-{user}.conf").read_text().splitlines()
        return "\n".join(map(str.strip, lines[2:]))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(accounts, "HOMES", directory / "homes")
        patch.setattr(sshd, "CONFIG_DIRECTORY", directory / "sshd_config.d")
        patch.setattr(sshd, "find_sshd", lambda: "sshd")
        patch.setattr(ports, "reserve_ports", lambda: None)
        patch.setattr(system, "run", run_program)
        patch.setattr(system, "program", lambda: PROGRAM)
        patch.setattr(system, "check_port", lambda *_: None)
        patch.setattr(pwd, "getpwnam", find_user)
        directory.mkdir()
        _add("carl@example.com", KEYS[:1], "first-secret")
        _add("carl@example.com", KEYS[1:], "carls-secret")
        _add("dora", KEYS, "", auth_method="staff")
        _add("emil", KEYS[:1], "emils-secret")
        assert lifecycle.close_account("emil")


def _add(person: str, keys: list[str], secret: str, auth_method: str = "") -> None:
    wanted = accounts.SshAccount("", person, "contractor", 0, "127.0.0.1:8500", auth_method)
    with lifecycle.prepared(wanted, keys) as prepared:
        prepared.open(secret, UNTIL_S)
