"""The profile with all optional features, on real agents and Envoys behind the documented firewall."""

import re
import shlex
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.waiting import until
from tests.e2e.bare_machines import SLOW_S, STAND_INS
from tests.e2e.setup_federation import HEAL_S
from tests.e2e.typed_machines import Machine, only_gateways, some_machines
from tests.support import peers
from tests.support.everything import revocations
from tests.support.everything.options import OPTIONS, write_settings
from tests.support.everything.profile import MACHINES, Profile

pytestmark = [
    pytest.mark.netns,
    pytest.mark.peer,
    pytest.mark.nightly,
    pytest.mark.alone,
    pytest.mark.timeout(1200),
]

CURL = "curl -s -m 10 --noproxy '*'"


class RealMachines:
    """The `Machines` of the profile, each in a network namespace."""

    spread_s = 5.0
    sleep = staticmethod(time.sleep)

    def __init__(self, shells: list[Machine]) -> None:
        self._shells = dict(zip(MACHINES, shells, strict=True))
        for name, shell in self._shells.items():
            shell.types(f"hostname {name}; PATH={Path(peers.envoy()).parent}:$PATH")
            if "-outbound-only" in (MACHINES[name].invitation or ""):
                shell.types("iptables -I INPUT -i lan -p tcp --syn -j DROP")

    def directory(self, name: str) -> Path:
        return self._shells[name].directory / "own"

    def set_up(self, name: str, options: str) -> None:
        datacenter, roles, _, _ = MACHINES[name]
        command = (
            f"setup -dir own -datacenter {datacenter} -node {name} -role {roles}"
            f" -address {self._shells[name].address} {options}"
        )
        output = self.run(name, command, "")
        write_settings(OPTIONS, self.directory(name), is_server="server" in roles)
        for printed in re.findall(r"(?m)^ +\S+ ((?:agent|connect) .*)", output):
            self.start(name, printed)

    def run(self, name: str, command: str, token: str) -> str:
        return self._shells[name].types(f"CONSUL_HTTP_TOKEN={token} proconsul {command}", SLOW_S)

    def http(self, name: str, method: str, path: str, body: str, token: str) -> tuple[int, str]:
        request = ["-X", method, "-H", f"X-Consul-Token:{token}", "-d", body]
        command = f"{CURL} -w '%{{http_code}}' {shlex.join(request)} 'localhost:8500{path}'"
        output, _ = self._shells[name].tries(command)
        return int(output[-3:]), output[:-3]

    def start(self, name: str, command: str) -> None:
        """Restarts the command after a failure, as systemd does."""
        loop = f"until proconsul {command}; do sleep 2; done"
        self._shells[name].types(f"({loop}) >> {command.split(maxsplit=1)[0]}.log 2>&1 & disown")

    def serve(self, name: str, port: int) -> None:
        self._shells[name].types(f"{STAND_INS}/traffic serve {port} > /dev/null 2>&1 & disown")

    def call(self, name: str, port: int) -> str:
        return self._shells[name].tries(f"{CURL} -f 127.0.0.1:{port}")[0]

    def connect(self, name: str, port: int) -> Callable[[], str]:
        descriptor = self._shells[name].types(f"exec {{fd}}<>/dev/tcp/127.0.0.1/{port} && echo $fd")
        return partial(self._call_on, name, descriptor)

    def _call_on(self, name: str, descriptor: str) -> str:
        output, _ = self._shells[name].tries(
            rf"env printf 'GET / HTTP/1.1\r\nHost: api\r\n\r\n' >&{descriptor}"
            f" && timeout 10 dd bs=9999 count=1 status=none <&{descriptor}"
        )
        return output if "200 OK" in output else ""

    def until(self, condition: Callable[[], Any]) -> Any:
        return until(condition, "", HEAL_S, 0.5, accept=bool, not_yet=(AssertionError,))


@pytest.mark.parametrize("protocol", [pytest.param("tcp", marks=pytest.mark.explore), "http"])
def test_allowed_calls_work_and_each_revocation_holds(tmp_path: Path, protocol: str) -> None:
    peers.namespaces()
    lans: dict[str, list[int]] = {}
    for number, row in enumerate(MACHINES.values(), 1):
        lans.setdefault(row.datacenter, []).append(number)
    numbers = range(1, len(MACHINES) + 1)
    with some_machines(tmp_path, numbers, only_gateways(*lans.values())) as shells:
        profile = Profile(RealMachines(shells), protocol)
        profile.build()
        revocations.check_features(profile)
        revocations.check_tokens(profile)
        revocations.check_intentions(profile)
        revocations.check_outsiders(profile)
        revocations.check_membership(profile)
