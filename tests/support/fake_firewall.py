"""Stands in for nft and iptables, in tests that need no kernel."""

import errno
import re
from pathlib import Path

import pytest

from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.firewall import rules, users
from proconsul.util import closed_upstreams
from proconsul.util.command_errors import CommandError


class FakeFirewall:
    """It lists a table of nftables as the script that has loaded it. It has no ip6tables."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.tables: dict[str, str] = {}
        self.iptables: list[str] = []
        """The lines of `iptables --list-rules`."""
        self.has_nft = True
        monkeypatch.setattr(host, "run", self.run)
        monkeypatch.setattr(closed_upstreams, "FILE", directory / "run/closed-upstreams")
        monkeypatch.setattr(users, "LOGIN_DEFS", directory / "login.defs")
        monkeypatch.setattr(rules, "SYN_COOKIES", directory / "tcp_syncookies")
        if not texts.CONFIG_DIRECTORY.is_relative_to(directory):
            monkeypatch.setattr(texts, "CONFIG_DIRECTORY", directory)

    def run(self, program: str, *arguments: str, stdin: str = "") -> str:
        if program == "nft" and self.has_nft:
            return self._load(stdin) if stdin else self._list(arguments[-1])
        if program == "iptables":
            return "\n".join(self.iptables)
        if program == "iptables-restore":
            for line in stdin.splitlines()[1:-1]:
                self._apply(line)
            return ""
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", program)

    def rules_at(self, table: str, key: str) -> list[str]:
        """Returns the rules of the chain to which a map leads for a key such as `127.0.0.1 . 80`."""
        chain = re.findall(rf"[{{,] {re.escape(key)} : jump (\w+)", self.tables[table])[0]
        body = re.findall(rf"(?s)chain {chain} {{\n(.*?)\n  }}", self.tables[table])[0]
        return [line.strip() for line in body.splitlines()]

    def _load(self, script: str) -> str:
        name = script.split()[3]
        self.tables[name] = script
        if "{" not in script:
            del self.tables[name]
        return ""

    def _list(self, name: str) -> str:
        if name != "tables" and name not in self.tables:
            raise CommandError("No such file or directory")
        return self.tables.get(name, "")

    def _apply(self, line: str) -> None:
        match line.split(maxsplit=1):
            case ["-A" | "-I", rule]:
                self.iptables.append(f"-A {rule}")
            case ["-D", rule]:
                self.iptables.remove(f"-A {rule}")
            case ["-F", chain]:
                self.iptables = [row for row in self.iptables if row.split()[:2] != ["-A", chain]]
            case ["-X", chain]:
                self.iptables.remove(f"-N {chain}")
            case [declared, _]:
                self.iptables.append(f"-N {declared[1:]}")
