"""The rules of `connect redirect-traffic` for IPv6. `test_transparent_proxy_ipv6.py` asks a real kernel."""

from pathlib import Path

import pytest

from proconsul.cli.main import main

COMMAND = ["connect", "redirect-traffic", "-proxy-uid=7", "-proxy-inbound-port=20000"]
REFUSAL = "-p tcp --tcp-flags SYN,ACK SYN -j REJECT --reject-with tcp-reset"


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Replaces the programs by scripts that keep their input. `python` says whether IPv6 is off."""
    for name in (
        "iptables-save",
        "iptables-restore",
        "ip6tables-save",
        "ip6tables-restore",
        "python",
    ):
        (tmp_path / name).write_text('#!/bin/sh\n/bin/cat > "$0.input"\n')
        (tmp_path / name).chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("sys.executable", str(tmp_path / "python"))
    return tmp_path


def test_ipv6_is_refused_in_both_directions_unless_it_is_excluded(programs: Path) -> None:
    excluded = (
        "uid=8 outbound-cidr=fd00::1/64 outbound-cidr=10.0.0.0/8 outbound-port=443 inbound-port=22"
    )
    assert main([*COMMAND, *(f"-exclude-{flag}" for flag in excluded.split())]) == 0
    assert "fd00" not in (programs / "iptables-restore.input").read_text()
    assert (programs / "ip6tables-restore.input").read_text().splitlines()[3:-1] == [
        "-A CONSUL_PROXY_OUTPUT -m owner --uid-owner 7 -j RETURN",
        "-A CONSUL_PROXY_OUTPUT -m owner --uid-owner 8 -j RETURN",
        "-A CONSUL_PROXY_OUTPUT -d ::1/128 -j RETURN",
        "-A CONSUL_PROXY_OUTPUT -d fd00::/64 -j RETURN",
        "-A CONSUL_PROXY_OUTPUT -p tcp --dport 443 -j RETURN",
        f"-A CONSUL_PROXY_OUTPUT {REFUSAL}",
        "-A CONSUL_PROXY_INBOUND -i lo -j RETURN",
        "-A CONSUL_PROXY_INBOUND -p tcp --dport 20000 -j RETURN",
        "-A CONSUL_PROXY_INBOUND -p tcp --dport 22 -j RETURN",
        f"-A CONSUL_PROXY_INBOUND {REFUSAL}",
        "-I INPUT -j CONSUL_PROXY_INBOUND",
        "-I FORWARD -j CONSUL_PROXY_INBOUND",
        "-I OUTPUT -j CONSUL_PROXY_OUTPUT",
    ]


@pytest.mark.parametrize("is_off", [False, True])
def test_without_ip6tables_the_command_works_only_if_ipv6_is_off(
    programs: Path, is_off: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    (programs / "ip6tables-restore").unlink()
    (programs / "python").write_text(f"#!/bin/sh\necho {is_off}\n")
    assert (main(COMMAND) == 0) == is_off
    assert (programs / "iptables-restore.input").exists() == is_off
    assert ("IPv6 is off" if is_off else "IPv6 would bypass") in capsys.readouterr().err


@pytest.mark.parametrize("network", ["fe80::1%a -j ACCEPT", "::ffff:10.0.0.1", "::/129", "db"])
def test_a_network_that_no_rule_can_match_changes_nothing(programs: Path, network: str) -> None:
    assert main([*COMMAND, f"-exclude-outbound-cidr={network}"]) == 1
    assert not list(programs.glob("*.input"))
