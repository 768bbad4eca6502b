"""The SSH accounts that release 0.5.0 has written, with stand-ins for their users and processes.

Carl has a token, Dora signs in, and Emil's account is closed. No real user or process is touched.
"""

import os
import pwd
import shutil
import signal
import tarfile
from pathlib import Path

import pytest

from proconsul.host import system as host
from proconsul.host.ssh_accounts import account, ending
from tests.support.fake_firewall import FakeFirewall
from tests.support.stored_releases import FIXTURES

KEYS = (
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAINWfLjFpfpWUVsOSOP8cwGi6PThXNMBXvpSBWDwv2sZb",
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPLu3K2GBH9qSkAHrLZQNsOpBYrBfxm3itfM9H/iY1ki",
)
"""Dora has both, and Carl the second."""
EXPIRES_S = 1_899_999_960
IDS = {"carl": 1001, "dora": 1002, "emil": 1003}


class OldHub:
    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        with tarfile.open(FIXTURES / "sites/0.5.0.tar.xz") as archive:
            members = [row for row in archive if "people" in Path(row.name).parts[:1]]
            archive.extractall(directory, members, filter="data")
        self.homes = directory / "people/homes"
        self.sshd = directory / "people/sshd_config.d"
        self.firewall = FakeFirewall(directory, monkeypatch)
        self.users: dict[str, pwd.struct_passwd] = {}
        self.expired: set[str] = set()
        self._proc = directory / "proc"
        for name, uid in IDS.items():
            self.add_user(name, uid, self.homes / name)
        monkeypatch.setattr(account, "HOMES", self.homes)
        monkeypatch.setattr(account, "SSHD_DIRECTORY", self.sshd)
        monkeypatch.setattr(ending, "POLL_S", 0)
        monkeypatch.setattr(ending, "PROCESSES", self._proc)
        monkeypatch.setattr(pwd, "getpwnam", self.users.__getitem__)
        monkeypatch.setattr(pwd, "getpwall", self.users.values)
        monkeypatch.setattr(os, "kill", self._kill)
        monkeypatch.setattr(host, "run", self.run)

    def add_user(self, name: str, uid: int, home: Path | str, shell: str = "/bin/sh") -> None:
        self.users[name] = pwd.struct_passwd((name, "*", uid, uid, "", str(home), shell))

    def start(self, pid: int, uid: int, *, state: str = "S", is_in_container: bool = False) -> None:
        (self._proc / str(pid)).mkdir(parents=True)
        pids = f"{pid}\t7" if is_in_container else pid
        text = f"Name:\tsshd\nState:\t{state} (any)\nUid:\t{uid}\t{uid}\t{uid}\t{uid}\nNSpid:\t{pids}\n"
        (self._proc / str(pid) / "status").write_text(text)

    def processes(self) -> set[int]:
        return {int(path.name) for path in self._proc.glob("*")}

    def run(self, program: str, *arguments: str, stdin: str = "") -> str:
        match program, *arguments:
            case "usermod", "--expiredate=1970-01-02", shell, name:
                user = self.users[name]
                self.add_user(name, user.pw_uid, user.pw_dir, shell.removeprefix("--shell="))
                self.expired.add(name)
            case "userdel", name:
                del self.users[name]
            case _:
                return self.firewall.run(program, *arguments, stdin=stdin)
        return ""

    def _kill(self, pid: int, number: int) -> None:
        assert number == signal.SIGKILL
        shutil.rmtree(self._proc / str(pid))
