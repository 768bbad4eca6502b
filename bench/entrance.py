"""The SSH entrance beside OpenSSH as the jump host. It needs root, and takes about a minute.

    python -m bench.entrance

The client is OpenSSH with X25519 and its default ciphers. Through the entrance, a connection also passes
mutual TLS and the service's Envoy, and is written to the record. OpenSSH's server dials the service directly.
All programs share this machine. The figures for one core are those that other load hardly changes.
"""

import argparse
import os
import re
import socket
import socketserver
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE
from typing import override

from proconsul.dev.ports import free_port
from proconsul.dev.process import Process
from proconsul.dev.waiting import until
from tests.support import peers
from tests.support.entrance_site import LOOPBACK, START_S, EntranceSite, entrance_site

MIB = 1 << 20
CHUNK = bytes(MIB)
ECHO = b"e"
DOWNLOAD = b"d"
UPLOAD = b"u"
"""The first byte of a connection tells the service what to do."""
PEOPLE = ("ada", "bob", "carl", "dora")
REPEATS = 11
KEYSTROKES = 200
_SSHD = """
for package in "$1"/openssh-server_*.deb "$1"/libwrap0_*.deb; do dpkg-deb -x "$package" sshd; done
printf '%s\\n' root::0:0::/:/bin/sh sshd:x:99:99::/:/bin/false > passwd
mount --bind passwd /etc/passwd; mount -t tmpfs -o mode=755 none /run; mkdir /run/sshd
LD_LIBRARY_PATH=$(echo "$PWD"/sshd/usr/lib/*-gnu) exec "$PWD"/sshd/usr/sbin/sshd -D -e -f /dev/null \\
  -h "$PWD"/host-key -o "ListenAddress $2" -o "AuthorizedKeysFile $PWD/key.pub" \\
  -o 'StrictModes no' -o 'PidFile none'
"""
"""The user and the directory that sshd needs exist only in its mount namespace."""


class _Service(socketserver.BaseRequestHandler):
    @override
    def handle(self) -> None:
        caller: socket.socket = self.request
        caller.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(ConnectionError):
            data = task = caller.recv(1)
            while data:
                if task != UPLOAD:
                    caller.sendall(CHUNK if task == DOWNLOAD else data)
                if task != DOWNLOAD:
                    data = caller.recv(MIB)


@dataclass(frozen=True, slots=True)
class JumpHost:
    """A server, and how OpenSSH reaches the service through it."""

    site: EntranceSite
    server: Process
    port: int
    users: tuple[str, ...]
    target: str

    def ssh(self, *options: str, number: int = 0) -> list[str]:
        user = self.users[number % len(self.users)]
        return self.site.ssh(user, "-oKexAlgorithms=curve25519-sha256", *options, port=self.port)

    def cpu_s(self) -> float:
        """Returns the CPU time of the server's living processes."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in _family(self.server.pid))

    def memory_mib(self) -> float:
        """Returns the proportional set size of its processes, which counts shared pages once."""
        rollups = (
            Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in _family(self.server.pid)
        )
        return sum(int(re.findall(r"(?m)^Pss: +(\d+)", text)[0]) for text in rollups) / 1024

    @contextmanager
    def tunnel(self) -> Iterator[Callable[[bytes], socket.socket]]:
        """Runs one session with `-L`. The block gets the function that opens a connection for a task."""
        port = free_port()

        def connect(task: bytes) -> socket.socket:
            connection = socket.create_connection((LOOPBACK, port), START_S)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(task)
            if task == ECHO and connection.recv(1) != ECHO:
                raise SystemExit(f"The service does not respond through {self.server.name}")
            return connection

        command = self.ssh("-qN", "-L", f"{LOOPBACK}:{port}:{self.target}")
        with subprocess.Popen(command) as session, ExitStack() as stack:
            stack.callback(session.kill)
            until(lambda: connect(ECHO), interval_s=0.01).close()
            yield connect

    @contextmanager
    def open_session(self, number: int) -> Iterator[None]:
        """Keeps a session with one connection open, once the service has responded."""
        command = self.ssh("-qW", self.target, number=number)
        with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, bufsize=0) as session:
            assert session.stdin
            assert session.stdout
            try:
                session.stdin.write(ECHO)
                if session.stdout.read(1) != ECHO:
                    raise SystemExit(f"Session {number} through {self.server.name} has failed")
                yield
            finally:
                session.kill()

    def call_once(self) -> bool:
        """Logs in with `-W`. Returns True if the service has responded."""
        command = self.ssh("-qW", self.target)
        return subprocess.run(command, input=ECHO, capture_output=True, check=False).stdout == ECHO


def _family(pid: int) -> list[int]:
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *(each for child in children for each in _family(int(child)))]


def _times_ms(action: Callable[[], object], count: int, pause_s: float = 0.0) -> list[float]:
    times_ms = []
    for _ in range(count):
        began = time.perf_counter()
        if not action():
            raise SystemExit("A call has failed")
        times_ms.append(1000 * (time.perf_counter() - began))
        time.sleep(pause_s)
    return sorted(times_ms)


def _receive(connection: socket.socket, wants_more: Callable[[int], bool]) -> None:
    buffer = bytearray(MIB)
    received = 0
    while wants_more(received):
        if not (count := connection.recv_into(buffer)):
            raise SystemExit("A download has ended early")
        received += count


def _transfer(host: JumpHost, task: bytes, mib: int) -> tuple[float, float]:
    """Returns the Mbit for each second, and for each second of the server's CPU time."""
    with host.tunnel() as connect, connect(task) as connection:
        cpu_s = host.cpu_s()
        began = time.perf_counter()
        if task == DOWNLOAD:
            _receive(connection, lambda received: received < mib * MIB)
        else:
            for _ in range(mib):
                connection.sendall(CHUNK)
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)  # The service closes when it has read everything.
        mbit = mib * MIB * 8 / 1e6
        return mbit / (time.perf_counter() - began), mbit / (host.cpu_s() - cpu_s)


def _typing(host: JumpHost, *, beside_download: bool) -> str:
    """Returns the median and the 99th percentile of a keystroke's echo. The download shares its session."""
    is_done = threading.Event()
    with host.tunnel() as connect, connect(ECHO) as terminal, ExitStack() as stack:
        if beside_download:
            download = stack.enter_context(connect(DOWNLOAD))
            reader = threading.Thread(
                target=_receive, args=[download, lambda _: not is_done.is_set()]
            )
            reader.start()
            stack.callback(reader.join)
            stack.callback(is_done.set)
        times_ms = _times_ms(lambda: terminal.send(b"k") and terminal.recv(1), KEYSTROKES, 0.01)
    return f"{statistics.median(times_ms):.1f}, {times_ms[KEYSTROKES * 99 // 100 - 1]:.1f}"


def measure(host: JumpHost, mib: int, sessions: int) -> dict[str, str]:
    """Returns the figures of one server, by the title of their row."""
    until(host.call_once, timeout_s=START_S, accept=bool)
    rows = {"Memory without sessions, MiB": f"{host.memory_mib():.0f}"}
    with ExitStack() as stack:
        for number in range(sessions):
            stack.enter_context(host.open_session(number))
        rows[f"Memory with {sessions} sessions of one connection, MiB"] = f"{host.memory_mib():.0f}"
    for name, task in (("Download", DOWNLOAD), ("Upload", UPLOAD)):
        by_time, by_cpu = _transfer(host, task, mib)
        rows[f"{name}, Mbit/s"] = f"{by_time:,.0f}"
        rows[f"{name}, Mbit/s for one core of the server"] = f"{by_cpu:,.0f}"
    logins_ms = _times_ms(host.call_once, REPEATS)
    rows["A login and its first response, ms"] = f"{statistics.median(logins_ms):.0f}"
    with host.tunnel() as connect, ExitStack() as stack:
        connections_ms = _times_ms(lambda: stack.enter_context(connect(ECHO)), REPEATS)
    rows["A new connection in a session, ms"] = f"{statistics.median(connections_ms):.1f}"
    rows["Typing: median and 99th percentile, ms"] = _typing(host, beside_download=False)
    rows["The same beside a download, ms"] = _typing(host, beside_download=True)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=300, help="the size of each transfer")
    parser.add_argument("--sessions", type=int, default=200, help="up to 250")
    options = parser.parse_args()
    if os.geteuid():
        raise SystemExit("OpenSSH's server needs root")
    with (
        socketserver.ThreadingTCPServer((LOOPBACK, 0), _Service) as service,
        entrance_site() as site,
    ):
        service.daemon_threads = True
        threading.Thread(target=service.serve_forever, daemon=True).start()
        service_port = service.server_address[1]
        for person in PEOPLE:
            site.add_person(person)
        site.add_service("device", service_port)
        site.command("intention", "create", "contractor", "device")
        sshd_port = free_port()
        sshd = site.run(
            "sshd", "unshare", "--mount", f"--wd={site.directory}", "sh", "-ec", _SSHD, "sh",
            str(peers.debian_packages().absolute() / "shop"), f"{LOOPBACK}:{sshd_port}",
        )  # fmt: skip
        hosts = (
            JumpHost(site, site.entrance, site.port, PEOPLE, "device:80"),
            JumpHost(site, sshd, sshd_port, ("root",), f"{LOOPBACK}:{service_port}"),
        )
        ours, theirs = (measure(host, options.mib, options.sessions) for host in hosts)
    print("| | The entrance | OpenSSH |\n|---|---:|---:|")
    for title, figure in ours.items():
        print(f"| {title} | {figure} | {theirs[title]} |")


if __name__ == "__main__":
    main()
