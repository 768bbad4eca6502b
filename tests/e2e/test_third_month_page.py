"""tutorials/third-month.md, from the packages and under real systemd, after the README's commands."""

import re
import shlex
from pathlib import Path

import pytest

from tests.e2e.bare_machines import NEW, ROOT, SLOW_S, install, packages, steps_of
from tests.e2e.test_life_cycle import CALL, HEAL_S, follow_readme
from tests.e2e.typed_machines import Machine, only_gateways, some_machines, until_seen

__all__ = ["packages"]

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(2400)]

PAGE = "tutorials/third-month.md"
STEPS = steps_of(PAGE)


class PageTypist:
    """Types the steps of the page, and notes which ones are left."""

    def __init__(self) -> None:
        self.untyped = set(STEPS)

    def command(self, step: str) -> str:
        """Returns a command that runs a step, and fails if any of its commands does."""
        self.untyped.discard(step)
        return f"bash -ec {shlex.quote(STEPS[step])}"

    def types(self, machine: Machine, step: str, pasted: str = "") -> str:
        output = machine.types(f"{self.command(step)} <<< '{pasted}'", SLOW_S)
        print(output)
        return output

    def until(self, machine: Machine, step: str, wanted: str = "") -> None:
        """Repeats a step that only reads, until it succeeds and prints what is wanted."""
        command = f"sleep 2; {self.command(step)} && echo succeeded"
        print(until_seen(machine, command, f"{wanted}.*succeeded$", HEAL_S))


def test_a_federation_grows_is_looked_after_and_shrinks(tmp_path: Path, packages: Path) -> None:
    typist = PageTypist()
    with some_machines(tmp_path, range(1, 5), only_gateways((1, 3, 4))) as machines:
        m1, m2, m3, m4 = machines
        install(machines, packages)
        follow_readme(machines)
        _grow(typist, m1, m3, m4)
        typist.types(m1, "save")
        assert typist.types(m1, "undo").endswith("hello")
        _until_web_calls_api(m1)
        _upgrade(typist, machines)
        _find_the_mistake_of_a_person(typist, m1, m3)
        _uninstall(typist, m1, m2, m4)
        _add_a_third_server_again(typist, m1, m4)
    assert not typist.untyped


def _until_web_calls_api(m1: Machine) -> None:
    until_seen(m1, f"{CALL} -m 3", "^m2$", HEAL_S)


def _grow(typist: PageTypist, m1: Machine, m3: Machine, m4: Machine) -> None:
    (line,) = re.findall(r"proconsul1_\S+", typist.types(m1, "invite_more"))
    typist.types(m3, "second_gateway", line)
    typist.types(m4, "third_server", line)
    typist.until(m1, "redundant", r"( true .*){3}")
    m1.types("systemctl stop proconsul-gateway", SLOW_S)
    _until_web_calls_api(m1)
    m1.types("systemctl start proconsul-gateway", SLOW_S)


def _upgrade(typist: PageTypist, machines: list[Machine]) -> None:
    m1 = machines[0]
    (leader,) = re.findall(r"(?m)^m(\d) .* leader ", typist.types(m1, "backup"))
    for machine in sorted(machines, key=lambda machine: machine.number == int(leader)):
        typist.types(machine, "upgrade")
        typist.types(m1, "healthy")
    for machine in machines:
        typist.types(machine, "new_envoy")
    typist.until(m1, "versions", rf"({NEW}.*){{4}}")
    _until_web_calls_api(m1)


def _find_the_mistake_of_a_person(typist: PageTypist, m1: Machine, desk: Machine) -> None:
    (token,) = re.findall(r"(?m)^[-0-9a-f]{36}$", typist.types(m1, "add_person"))
    mistake = f"CONSUL_HTTP_TOKEN={token} {typist.command('mistake')}"
    desk.types(mistake)
    until_seen(m1, f"{CALL} -m 3 || echo refused", "refused$", HEAL_S)
    typist.types(m1, "remove_person")
    until_seen(desk, mistake, "ACL not found")

    print(until_seen(m1, typist.command("why"), "intention.*den(y|ies)", HEAL_S))
    (lines,) = re.findall(r"(?s)```text\n(.*?)```", (ROOT / "docs" / PAGE).read_text())
    typist.until(m1, "history", ".*".join(map(re.escape, lines.splitlines())))
    typist.types(m1, "repair")
    _until_web_calls_api(m1)
    typist.until(m1, "check", "Everything works")
    typist.types(m1, "log")


def _uninstall(typist: PageTypist, m1: Machine, m2: Machine, m4: Machine) -> None:
    typist.types(m4, "leave")
    typist.types(m1, "shut_out")
    typist.types(m1, "remove_service")
    for machine in m4, m2:
        typist.types(machine, "remove")
        typist.types(machine, "erase")
        assert not machine.types("find /etc /usr /var/{lib,log,backups} -name '*proconsul*'")
        assert not machine.types("systemctl list-units --state=active --no-legend 'proconsul*'")
    until_seen(m1, "proconsul catalog datacenters", "^dc1$")
    assert "m4" not in m1.types("proconsul operator raft list-peers")
    until_seen(m1, "sleep 2; proconsul federation status && echo fine", "fine$", HEAL_S)


def _add_a_third_server_again(typist: PageTypist, m1: Machine, m4: Machine) -> None:
    """The erased machine returns under the name that was revoked."""
    m4.types(steps_of("tutorials/install.md")["install"].replace("/dist/", "/new/"), SLOW_S)
    (line,) = re.findall(r"proconsul1_\S+", typist.types(m1, "invite_third"))
    typist.types(m4, "third_again", line)
    until_seen(m1, "proconsul operator raft list-peers", r"( true .*){3}", HEAL_S)
    until_seen(m1, "sleep 2; proconsul federation status && echo fine", "fine$", HEAL_S)
