"""Machines (namespaces) into whose shells a test types the commands of a page, word for word."""

import os
import re
import select
import shlex
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path

from proconsul.dev import netns
from proconsul.dev.waiting import WAIT_TIMEOUT_S, Missing, WaitTimeoutError, until

ALL_OPEN = "*filter\nCOMMIT\n"


def only_gateways(*datacenters: Sequence[int]) -> str:
    """Rules by which machines of different datacenters reach nothing of each other but port 8443."""
    within = [
        f"-A INPUT -i lan -s 10.9.0.{source} -d 10.9.0.{target} -j ACCEPT\n"
        for numbers in datacenters
        for source, target in product(numbers, numbers)
    ]
    return f"""*filter
:INPUT ACCEPT [0:0]
-A INPUT -i lan -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
-A INPUT -i lan -p tcp --dport 8443 -j ACCEPT
{"".join(within)}-A INPUT -i lan -j DROP
COMMIT
"""


class Machine:
    """A shell in a namespace, into which the blocks are typed."""

    def __init__(self, number: int, directory: Path, rules: str) -> None:
        self._rules = rules
        self.number = number
        self.directory = directory
        self.namespace = f"pc{os.getpid()}-tour{number}"
        self.address = f"10.9.0.{number}"
        self._steps = 0

    @contextmanager
    def running(self, switch: str) -> Iterator[None]:
        netns.add(self.namespace)
        try:
            port = f"port{self.number}"
            netns.ip_batch(
                [
                    f"link add lan netns {self.namespace} type veth peer name {port}",
                    f"link set {port} master bridge up",
                ],
                switch,
            )
            netns.ip_batch(
                ["link set lan up", f"addr add {self.address}/24 dev lan"], self.namespace
            )
            netns.run(netns.command(self.namespace, ["iptables-restore"]), self._rules)
            self.directory.mkdir()
            environment = {
                **{k: v for k, v in os.environ.items() if not k.startswith("CONSUL_")},
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            }
            with subprocess.Popen(
                netns.command(self.namespace, ["unshare", "--uts", "bash", "--norc"]),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                cwd=self.directory,
                env=environment,
            ) as self._shell:
                try:
                    self.types("set -m")
                    yield
                finally:
                    netns.remove(self.namespace)
                    self._shell.kill()
        finally:
            netns.remove(self.namespace)

    def types(self, text: str, within_s: float = WAIT_TIMEOUT_S) -> str:
        """What a block prints. Fails the test where its last command does, or nothing ends."""
        output, status = self.tries(text, within_s)
        assert status == 0, f"machine {self.number}: {text}\n{output}\n{self.logs()}"
        return output

    def tries(self, text: str, within_s: float = WAIT_TIMEOUT_S) -> tuple[str, int]:
        assert self._shell.stdin is not None
        assert self._shell.stdout is not None
        self._steps += 1
        end = f"end-of-step-{self._steps}"
        self._shell.stdin.write(f"{text}\necho {end} $?\n".encode())
        self._shell.stdin.flush()
        output = b""
        deadline = time.monotonic() + within_s
        while end.encode() not in output or not output.endswith(b"\n"):
            left_s = max(0.0, deadline - time.monotonic())
            ready, _, _ = select.select([self._shell.stdout], [], [], left_s)
            assert ready, f"machine {self.number} does not end: {text}\n{output!r}\n{self.logs()}"
            got = os.read(self._shell.stdout.fileno(), 65536)
            assert got, f"machine {self.number}: the shell has ended\n{output!r}"
            output += got
        print(f"[{time.monotonic():.2f}] machine {self.number}: {text.strip()[:60]!r}")
        printed, _, status = output.decode().rpartition(end)
        return printed.strip(), int(status)

    def empty_roots_home(self) -> None:
        """Leaves only the checkout and Python in this machine's /root, and lets all users run them.

        With pyenv, for example, Python is in the home of the user who runs the tests.
        """
        self.types(
            "mkdir home && mount --rbind /root home && mount -t tmpfs -o mode=755 none /root"
        )
        for path in Path(__file__).parents[2], Path(sys.base_prefix):
            if path.is_relative_to("/root"):
                name = shlex.quote(str(path.relative_to("/root")))
                self.types(f"mkdir -p /root/{name} && mount --rbind home/{name} /root/{name}")
        self.types("umount --lazy home && rmdir home")

    def logs(self) -> str:
        paths = sorted(self.directory.glob("**/*.log"))
        return "\n".join(f"--- {p.name}\n" + "\n".join(_tail(p)) for p in paths)


def _tail(path: Path) -> list[str]:
    return path.read_text(encoding="utf-8", errors="replace").splitlines()[-8:]


@contextmanager
def some_machines(
    directory: Path, numbers: Iterable[int], rules: str = ALL_OPEN
) -> Iterator[list[Machine]]:
    """One for each number, which ends its address 10.9.0.N."""
    switch = f"pc{os.getpid()}-tour"
    machines = [Machine(number, directory / f"machine{number}", rules) for number in numbers]
    netns.add(switch)
    with ExitStack() as stack:
        stack.callback(netns.remove, switch)
        netns.ip_batch(["link add bridge type bridge", "link set bridge up"], switch)
        for machine in machines:
            stack.enter_context(machine.running(switch))
        yield machines


def until_seen(
    machine: Machine, command: str, wanted: str, within_s: float = WAIT_TIMEOUT_S
) -> str:
    """Repeats a command until its output matches `wanted`, and returns that output."""

    def output() -> str:
        printed, _ = machine.tries(command)
        if not re.search(wanted, printed, re.DOTALL):
            raise Missing(f"{wanted!r} in:\n{printed}")
        return printed

    try:
        return until(output, f"machine {machine.number}: {command}", within_s, 0.2, not_yet=())
    except WaitTimeoutError as error:
        error.add_note(machine.logs())
        raise
