"""The guides, word for word: three datacenters by invitation; and three servers with their own CA, an
upgrade, and back."""

import re
from pathlib import Path

import pytest

from proconsul.domain.enrolment.invitations import InvitationLine
from tests.e2e.bare_machines import NEW, OLD, SLOW_S, install, package_steps, packages, steps_of
from tests.e2e.guided_federation import Guide, guided_federation
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

# Not marked `netns`: without the package registry it may be skipped in CI, too
pytestmark = [pytest.mark.peer, pytest.mark.timeout(800), pytest.mark.nightly]


def test_three_datacenters_need_one_command_for_each_machine(
    tmp_path: Path, packages: Path
) -> None:
    with guided_federation(tmp_path, packages) as guide:
        assert len(guide.invitations) == 6
        for name in guide.machines:
            assert guide.log(name).count("Consul agent running!") == 1, f"{name} was restarted"
        _check_default_deny(guide)
        _check_firewall(guide)
        again = guide.join("u1", "u1", guide.invitations[-1])
        assert "Kept the files" in again
        _check_secrets(guide)
        owner = guide.machines["u1"].types(
            "stat -c %U /proc/$(systemctl show -P MainPID proconsul-gateway)"
        )
        assert owner == "proconsul-gateway"
        _check_no_second_cluster(guide.machines["u1"])


def _check_no_second_cluster(only_server: Machine) -> None:
    only_server.types("systemctl stop proconsul && rm -r /var/lib/proconsul/raft")
    only_server.types("systemctl start proconsul", SLOW_S)
    assert only_server.types("curl -s localhost:8500/v1/status/peers") in ("[]", "null")


def _check_default_deny(guide: Guide) -> None:
    for name in ("s1", "api1", "u1"):
        machine = guide.machines[name]
        assert machine.types("curl -s localhost:8500/v1/catalog/nodes") == "[]"
        assert "Permission denied" in machine.types("curl -s localhost:8500/v1/kv/greeting")
        assert "<html" in machine.types("curl -fs localhost:8500/ui/")
    guide.machines["t1"].types("proconsul info -token-file /etc/proconsul/tokens/recovery")


def _check_firewall(guide: Guide) -> None:
    for name, target in (
        ("s1", "198.51.100.2/8443"),
        ("api1", "198.51.100.1/8443"),
        ("t1", "10.9.0.1/8300"),
    ):
        _, status = guide.machines[name].tries(f"timeout 0.3 bash -c ': < /dev/tcp/{target}'")
        assert status == 124, f"{name} reaches {target}"


def _check_secrets(guide: Guide) -> None:
    """Invitations are in no file and no output. Tokens and gossip keys are in no log and no unit."""
    invitations = [
        *guide.invitations,
        *(InvitationLine.parse(line).secret for line in guide.invitations),
    ]
    patterns = " ".join(f"-e {text}" for text in invitations)
    for name, machine in guide.machines.items():
        found = machine.tries(
            f"grep -rlF -D skip {patterns} /run /etc/proconsul /etc/systemd /var/lib/proconsul"
        )
        assert found == ("", 1)
        own = machine.types(
            """cat /etc/proconsul/tokens/*; cut -sd '"' -f 2 /etc/proconsul/secrets.hcl"""
        )
        public = machine.types("cat /run/*.log; systemctl cat 'proconsul*'") + guide.printed
        assert not [text for text in (*invitations, *own.split()) if text in public], name
        assert not machine.types("find /etc/proconsul -perm /027 -o ! -user root")
        assert not machine.types("find /var/lib/proconsul ! -user proconsul")
        assert not machine.types(
            "find /{etc,var/lib}/proconsul -name 'first-*' -o -name '*-key.pem' -o -name bootstrap-once"
        )


def test_three_servers_are_installed_upgraded_and_taken_back(
    tmp_path: Path, packages: Path
) -> None:
    peers.namespaces()
    steps = package_steps() | steps_of("how-to/certificates.md")
    with some_machines(tmp_path, range(1, 5)) as machines:
        first, second, _, web1 = machines
        install(machines, packages)
        for machine in machines:
            machine.types(steps["user"])
        first.types(steps["setup"])
        for machine in machines[:3]:
            assert "Configuration is valid!" in machine.types(steps["start"])
        first.types(steps["tokens"], SLOW_S)
        until_seen(first, steps["look"], r"( alive .*){3}( true .*){3}hello$")
        first.types(steps["client"])
        web1.types(steps["start"])
        until_seen(first, "proconsul catalog nodes", r"\bweb1\b")
        until_seen(web1, "dig @127.0.0.1 -p 8600 +short s2.node.consul", second.address)
        first.types(steps["renew"])
        second.types(steps["reload"])
        until_seen(
            second, "cat /run/proconsul.log", r"(?s)certificate in use: .*certificate in use: "
        )
        _upgrade(machines[:3], steps)


def _upgrade(machines: list[Machine], steps: dict[str, str]) -> None:
    first = machines[0]
    listed = first.types(steps["backup"])
    leader = re.search(r"^s(\d) .* leader ", listed, re.MULTILINE)
    assert leader
    in_order = sorted(machines, key=lambda machine: machine.number == int(leader[1]))
    for step, version in (("upgrade", NEW), ("back", OLD)):
        for done, machine in enumerate(in_order, 1):
            machine.types(steps[step], SLOW_S)
            first.types(steps["healthy"], SLOW_S)
            until_seen(first, "proconsul members -detailed", rf"(proconsul={version}.*){{{done}}}")
    first.types(steps["refetch"], SLOW_S)
    first.types(steps["healthy"], SLOW_S)
    until_seen(first, "proconsul kv get -stale greeting", "hello")
