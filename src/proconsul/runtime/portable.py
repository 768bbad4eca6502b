"""The system calls and kernel files that only Linux has, each with its fallback for other systems.

The commands, the client and the agent use them through this module, which `scripts/conventions.py` checks.
Code that cannot work without Linux calls `require_linux`. A fallback may lose a measurement or an
optimization, but it never lets a security check pass.

Every command loads this module, so slow imports are lazy.

    subject                        without Linux
    durable writes                 `F_FULLFSYNC` replaces `fsync`, if the file system supports it
    private keys                   OpenSSL loads them from a temporary file, which a kill can leave behind
    the user of a local listener   is unknown, so a client that requires one sends no token
    the user of a local caller     comes from `lsof`, which delays each connection
    container bridges              are not detected, so a gateway needs an agent on Linux
    a peer that vanishes           is detected only by keepalive probes and the timeouts of requests
    Unix sockets                   have paths of at most 103 bytes
    address templates              do not know the default route, and `.MTU` is an error
    DNS at a wildcard address      responds from an address that the kernel chooses
    a restarted agent              does not notice a reboot, and knows a copied Raft log only by its inode
    the memory for a snapshot      counts as all of the machine's memory
    metrics and profiles           lack used memory, CPU time and uptime
"""

import errno
import fcntl
import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from itertools import islice, takewhile
lazy import resource
lazy import tempfile
lazy from ctypes import string_at
lazy from pathlib import Path
lazy from typing import IO

from proconsul.util.command_errors import CommandError

IS_LINUX = sys.platform == "linux"
IS_MACOS = sys.platform == "darwin"
PROC = "/proc"
CGROUPS = "/sys/fs/cgroup"
IFF_MULTICAST = 0x8000 if IS_MACOS else 0x1000

_SOCKET_PATH_BYTES_MAX = 107
_DESCRIPTOR_BYTES_MAX = len("/proc/self/fd/99999/")
_UCRED = struct.Struct("iII")
_LISTEN = "0A"
_TCP_NOTSENT_LOWAT = 25
"""Python lacks it if it was built with old headers."""
_FS_IOC_GETVERSION = 0x80087601
_NETWORK_FILE_SYSTEMS = frozenset(
    {"9p", "afs", "beegfs", "ceph", "cifs", "fuse", "gfs2", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "smb3",
     "vboxsf", "virtiofs"}
)  # fmt: skip
_LOCAL_FUSE = frozenset({"fuse.fuse-overlayfs", "fuse.gocryptfs", "fuse.mergerfs"})


def require_linux(feature: str) -> None:
    """Raises `CommandError` on another system. `feature` is the subject of its message."""
    if not IS_LINUX:
        raise CommandError(
            f"{feature} needs Linux: use a virtual machine, or try `proconsul agent -dev` here"
        )


def sync_file(descriptor: int) -> None:
    """Makes a file or a directory durable. Blocks, and raises `OSError`."""
    # On macOS, fsync(2) leaves the data in the drive's cache.
    if full_sync := getattr(fcntl, "F_FULLFSYNC", None):
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            # Network file systems lack the call. After any other error, data may be lost.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Makes the content of a file durable, but perhaps not its times. Blocks, and raises `OSError`."""
    if IS_LINUX:
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def drop_cached_pages(descriptor: int) -> None:
    """Makes the next read of a synced file come from the disk, if the system can do that."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def is_network_mount(path: str) -> bool:
    """Returns True if a path is on NFS, SMB, FUSE (as with s3fs) or the like; False without /proc. Blocks."""
    directory = os.path.realpath(path) + "/"
    for character in "\\ \t\n":
        directory = directory.replace(character, f"\\{ord(character):03o}")
    rows = (line.split(" ") for line in _read_proc("self/mounts").split("\n") if line)
    kinds = {row[1]: row[2] for row in rows if directory.startswith(row[1].rstrip("/") + "/")}
    kind = kinds[max(kinds, key=len)] if kinds else ""
    return kind.partition(".")[0] in _NETWORK_FILE_SYSTEMS and kind not in _LOCAL_FUSE


def inode_generation(descriptor: int) -> bytes:
    """Returns the value by which ext4 and XFS tell the uses of one inode number apart; elsewhere b""."""
    if IS_LINUX:
        with suppress(OSError):
            return fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(8))
    return b""


@contextmanager
def memory_file(content: bytes) -> Iterator[int]:
    """Yields the descriptor of a nameless file with `content`, positioned at its start. Raises `OSError`."""
    with _create_nameless_file() as file:
        file.write(content)
        file.flush()
        file.seek(0)
        yield file.fileno()


def _create_nameless_file() -> IO[bytes]:
    try:
        return open(os.memfd_create("proconsul"), "w+b")
    except AttributeError, OSError:
        # This happens on Linux too, if Python was built for an old glibc or a sandbox forbids the call.
        return tempfile.TemporaryFile(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)


@contextmanager
def private_path(content: bytes) -> Iterator[str]:
    """Yields a path from which a library can read a secret repeatedly. Raises `OSError`.

    Without Linux, it is a temporary file with the mode 600, because all readers of /dev/fd/N would share
    one offset.
    """
    if IS_LINUX:
        with memory_file(content) as descriptor:
            yield f"{PROC}/self/fd/{descriptor}"
        return
    with tempfile.NamedTemporaryFile(prefix="proconsul-") as file:
        file.write(content)
        file.flush()
        yield file.name


def enable_keepalive(sock: socket.socket, idle_s: int, interval_s: int, probes: int) -> None:
    """Turns on TCP's keepalive probes. The system's default applies where it lacks an option."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    _set_tcp_option(sock, "TCP_KEEPALIVE" if IS_MACOS else "TCP_KEEPIDLE", idle_s)
    _set_tcp_option(sock, "TCP_KEEPINTVL", interval_s)
    _set_tcp_option(sock, "TCP_KEEPCNT", probes)


def set_user_timeout(sock: socket.socket, timeout_s: float) -> None:
    """Limits how long sent data may stay unacknowledged (RFC 5482), if the system can do that."""
    _set_tcp_option(sock, "TCP_USER_TIMEOUT", int(timeout_s * 1000))


def limit_unsent(sock: socket.socket, size_bytes: int) -> None:
    """Lets Linux queue only this much beyond the data in flight (`TCP_NOTSENT_LOWAT`)."""
    if IS_LINUX:
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size_bytes)


def _set_tcp_option(sock: socket.socket, name: str, value: int) -> None:
    if option := getattr(socket, name, None):
        sock.setsockopt(socket.IPPROTO_TCP, option, value)


def peer_uid(connected: socket.socket) -> int | None:
    """Returns the user at the other end of a Unix socket. Without Linux it is None, which equals no user."""
    if not IS_LINUX:
        return None
    credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    _pid, uid, _gid = _UCRED.unpack(credentials)
    return int(uid)


def shorten_socket_path(path: str) -> str:
    """Returns a path to the same Unix socket that fits into a socket address. Raises `OSError`.

    A long path is replaced by one through /proc, which is valid in this process and after its exec.
    Without Linux it stays too long, and its use fails.
    """
    encoded = os.fsencode(path)
    if len(encoded) <= _SOCKET_PATH_BYTES_MAX or not IS_LINUX:
        return path
    # The highest possible directory is the least likely to be replaced while the process runs.
    split = encoded.find(b"/", _DESCRIPTOR_BYTES_MAX - _SOCKET_PATH_BYTES_MAX - 1)
    if split < 0:
        return path
    return f"{PROC}/self/fd/{_open_directory(encoded[:split])}{os.fsdecode(encoded[split:])}"


@cache
def _open_directory(path: bytes) -> int:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    os.set_inheritable(descriptor, True)
    return descriptor


def open_netlink(protocol: int) -> socket.socket:
    """Returns a socket of netlink(7). Raises `OSError`, also if the system has none."""
    if not hasattr(socket, "AF_NETLINK"):
        raise OSError(errno.EAFNOSUPPORT, "this system has no netlink")
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)


def listening_tcp_rows() -> Iterator[list[str]]:
    """Yields the columns of proc_net(5) for each listening TCP socket; nothing without /proc."""
    for name in ("tcp", "tcp6"):
        with suppress(OSError), open(f"{PROC}/net/{name}", encoding="ascii") as table:
            rows = map(str.split, islice(table, 1, None))
            yield from takewhile(lambda row: row[3] == _LISTEN, rows)  # these are listed first


def listening_udp_rows() -> Iterator[list[str]]:
    """Yields the same for each UDP socket that takes datagrams from anybody."""
    for name in ("udp", "udp6"):
        with suppress(OSError), open(f"{PROC}/net/{name}", encoding="ascii") as table:
            rows = map(str.split, islice(table, 1, None))
            yield from (row for row in rows if row[2].endswith(":0000"))


def read_interface_address(address: int, netmask: int | None) -> tuple[bytes, int] | None:
    """Returns the packed IP address and the length of its prefix, or None for another address family.

    The arguments are the pointers to `struct sockaddr` in an entry of getifaddrs(3).
    """
    # On macOS, the first byte is the length of the structure, and a mask may omit its trailing zeros.
    (family,) = struct.unpack("xB" if IS_MACOS else "=H", string_at(address, 2))
    if family not in (socket.AF_INET, socket.AF_INET6):
        return None
    field = slice(4, 8) if family == socket.AF_INET else slice(8, 24)
    mask = b""
    if netmask:
        mask = string_at(netmask, string_at(netmask, 1)[0] if IS_MACOS else field.stop)
    return string_at(address, field.stop)[field], int.from_bytes(mask[field]).bit_count()


def default_interface() -> str:
    """Returns the interface of the IPv4 default route with the lowest metric; "" if none is known."""
    rows = [line.split() for line in _read_proc("net/route").splitlines()[1:]]
    defaults = [(int(row[6]), row[0]) for row in rows if row[1] == row[7] == "00000000"]
    return min(defaults, key=lambda route: route[0], default=(0, ""))[1]


def interface_mtu(name: str) -> int:
    """Returns the MTU of a network interface in bytes. Raises `OSError`, and `ValueError` without Linux."""
    if not IS_LINUX:
        raise ValueError(".MTU needs Linux")
    with open(f"/sys/class/net/{name}/mtu", "rb") as file:
        return int(file.read())


def boot_id() -> str:
    """Returns the kernel's random ID of this boot, or "" if it is not available."""
    return _read_proc("sys/kernel/random/boot_id")


def usable_cpus() -> int:
    """Returns the number of CPUs on which this process may run."""
    return len(os.sched_getaffinity(0)) if IS_LINUX else os.cpu_count() or 1


def free_memory_bytes() -> int | None:
    """Returns the unused memory of the machine; None without Linux."""
    return os.sysconf("SC_AVPHYS_PAGES") * os.sysconf("SC_PAGESIZE") if IS_LINUX else None


def process_memory_bytes() -> tuple[int, int]:
    """Returns the resident memory, and its part without programs, libraries and mapped files; or zeros."""
    try:
        _, resident, shared = map(int, _read_proc("self/statm").split()[:3])
    except ValueError:
        return 0, 0
    page_bytes = os.sysconf("SC_PAGESIZE")
    return resident * page_bytes, (resident - shared) * page_bytes


def thread_cpu_ns(native_id: int) -> int:
    """Returns the CPU time of a thread; 0 if it has exited, or if the system does not report it."""
    try:
        return int(_read_proc(f"self/task/{native_id}/schedstat").partition(" ")[0])
    except ValueError:
        return 0


def _read_proc(name: str) -> str:
    """Returns the content of a file below /proc, or "" if it cannot be read."""
    try:
        with open(f"{PROC}/{name}", "rb") as file:
            return os.fsdecode(file.read())
    except OSError:
        return ""


def available_memory_bytes() -> int:
    """Returns how much more memory this process can get, as far as the system reports it.

    It is the least that is left of the machine's memory and swap, of the limits of our control groups, and of
    `ulimit -v` and `ulimit -d`. Other processes in a control group are not counted.
    """
    rows = map(str.split, (_read_proc("meminfo") + _read_proc("self/status")).splitlines())
    sizes = {row[0].rstrip(":"): int(row[1]) << 10 for row in rows if row[2:] == ["kB"]}
    if "MemAvailable" not in sizes:
        return memory_limit_bytes()
    left = [sizes["MemAvailable"] + sizes.get("SwapFree", 0)]
    left += (limit - sizes.get("RssAnon", 0) for limit in _cgroup_limits())
    for kind, used in ((resource.RLIMIT_AS, "VmSize"), (resource.RLIMIT_DATA, "VmData")):
        if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            left.append(limit - sizes.get(used, 0))
    return max(min(left), 0)


def _cgroup_limits() -> Iterator[int]:
    """Yields the memory limits of our control group and of those above it, such as a unit's `MemoryMax`."""
    for line in _read_proc("self/cgroup").splitlines():
        controllers, _, group = line.partition(":")[2].partition(":")
        if controllers in {"", "memory"}:  # Version 2 names no controller.
            name = "memory.limit_in_bytes" if controllers else "memory.max"
            own = Path(group.lstrip("/"))
            for folder in (own, *own.parents):
                with suppress(OSError, ValueError):
                    yield int(Path(CGROUPS, controllers, folder, name).read_bytes())


def memory_limit_bytes() -> int:
    """Returns the machine's memory, or the limit of this container if Linux reports a lower one."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for name in ("memory.max", "memory/memory.limit_in_bytes"):
        with suppress(OSError, ValueError):  # Without a limit, the file has the word "max".
            limits.append(int(Path(CGROUPS, name).read_bytes()))
    return min(limits)
