"""Network namespaces by name: creates, enters and removes them, and runs commands in them.

Namespaces of a world begin with `pc<pid>-`. If this process no longer exists, the world has crashed, and
the next world removes its namespaces.
"""

import contextlib
import ctypes
import os
import re
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from proconsul.dev.spec import WorldError

_RUN = Path("/run/netns")
_ETC = Path("/etc/netns")
_NAME = re.compile(r"pc(\d+)-")
_CLONE_NEWNET = 0x40000000


def run(argv: Sequence[str], text: str = "") -> str:
    """Runs a command of the network tools and returns its output. Raises WorldError with its error."""
    try:
        done = subprocess.run(argv, input=text, capture_output=True, text=True, check=False)
    except OSError as error:
        raise WorldError(f"cannot run {argv[0]}: {error}") from error
    if done.returncode != 0:
        raise WorldError(f"{' '.join(argv)}: {(done.stderr or done.stdout).strip()}")
    return done.stdout


def ip_batch(commands: Sequence[str], namespace: str = "") -> None:
    """Runs several `ip` commands in one process."""
    where = ["-n", namespace] if namespace else []
    run(["ip", *where, "-batch", "-"], "\n".join(commands) + "\n")


def sysctl(namespace: str, *settings: str) -> None:
    """Applies kernel settings such as `net.ipv4.ip_forward=1` in the namespace."""
    script = "; ".join(
        f"echo {value} > /proc/sys/{Path(*key.split('.'))}"
        for key, value in (setting.split("=") for setting in settings)
    )
    run(command(namespace, ["sh", "-c", script]))


def check_available() -> None:
    """Raises `WorldError` with the reason if this process cannot use network namespaces."""
    if os.geteuid() != 0:
        raise WorldError("no network namespaces: not root")
    for tool in ("ip", "iptables", "iptables-restore", "iptables-save"):
        if shutil.which(tool) is None:
            raise WorldError(f"no network namespaces: {tool} is not installed")
    name = f"pc{os.getpid()}-try{threading.get_native_id()}"
    try:
        run(["ip", "netns", "add", name])
        try:
            run(["ip", "netns", "exec", name, "iptables", "-t", "nat", "-S"])
            # Most containers mount /proc/sys read-only, even if they may create namespaces.
            sysctl(name, "net.ipv4.ip_forward=1")
        finally:
            run(["ip", "netns", "del", name])
    except WorldError as error:
        raise WorldError(f"no network namespaces: {error}") from None


def add(name: str) -> None:
    run(["ip", "netns", "add", name])
    ip_batch(["link set lo up"], name)


def remove(name: str) -> None:
    """Removes a namespace, and kills the processes in it. It never raises."""
    with contextlib.suppress(WorldError):
        for pid in run(["ip", "netns", "pids", name]).split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
    with contextlib.suppress(WorldError):
        run(["ip", "netns", "del", name])
    shutil.rmtree(_ETC / name, ignore_errors=True)


def own() -> list[str]:
    """Returns the names of the namespaces that the worlds of this process have."""
    return sorted(entry.name for entry in _RUN.glob(f"pc{os.getpid()}-*"))


def remove_stale() -> list[str]:
    """Removes the namespaces of worlds whose process is gone. Returns their names."""
    stale = []
    for directory in (_RUN, _ETC):
        if not directory.is_dir():
            continue
        for entry in directory.iterdir():
            match = _NAME.match(entry.name)
            if match and not Path(f"/proc/{match.group(1)}").exists():
                stale.append(entry.name)
    for name in sorted(set(stale)):
        remove(name)
    return stale


def command(name: str, argv: Sequence[str]) -> list[str]:
    """Returns the command that runs `argv` in the namespace, with the same process id."""
    return ["ip", "netns", "exec", name, *argv]


def interface_bytes(name: str, interface: str) -> int:
    """Returns the bytes that an interface of the namespace has sent and received, with all headers."""
    counters = [f"/sys/class/net/{interface}/statistics/{way}_bytes" for way in ("rx", "tx")]
    return sum(map(int, run(command(name, ["cat", *counters])).split()))


def resolver(name: str, address: str) -> None:
    """Sets the DNS server for the programs in the namespace."""
    directory = _ETC / name
    directory.mkdir(parents=True, exist_ok=True)
    directory.joinpath("resolv.conf").write_text(
        f"nameserver {address}\noptions timeout:1 attempts:2\n", encoding="ascii"
    )


@contextlib.contextmanager
def entered(name: str) -> Iterator[None]:
    """Moves the calling thread into the namespace. Sockets that it creates stay there."""
    with (
        Path("/proc/thread-self/ns/net").open("rb") as own,
        (_RUN / name).open("rb") as target,
    ):
        _setns(target.fileno())
        try:
            yield
        finally:
            _setns(own.fileno())


def connect(name: str, address: tuple[str, int], timeout_s: float) -> socket.socket:
    """Opens a TCP connection from within the namespace. Raises OSError."""
    with entered(name):
        made = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    made.settimeout(timeout_s)
    try:
        made.connect(address)
    except BaseException:
        made.close()
        raise
    return made


def send_syn(name: str, address: tuple[str, int]) -> None:
    """Sends only the first packet of a TCP connection from within the namespace."""
    with entered(name), socket.socket() as probe:
        probe.setblocking(False)
        probe.connect_ex(address)


def _setns(descriptor: int) -> None:
    if _libc().setns(descriptor, _CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"setns: {os.strerror(number)}")


def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
