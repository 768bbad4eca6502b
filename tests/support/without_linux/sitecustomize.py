"""Removes what only Linux has from each Python that has this directory in its PYTHONPATH.

It finds calls that bypass the fallbacks. It does not imitate another kernel, or affect native libraries.
"""

import errno
import os
import select
import socket
import sys
import time
from typing import Any

from proconsul.runtime import portable

_PREFIXES = {
    os: ("fdatasync", "memfd_", "pidfd_", "posix_f", "sched_getaffinity", "eventfd", "pipe2", "O_TMPFILE"),
    socket: ("TCP_USER_TIMEOUT", "TCP_KEEPIDLE", "TCP_INFO", "SO_PEERCRED", "AF_NETLINK"),
    select: ("epoll",),
    time: ("CLOCK_BOOTTIME",),
}  # fmt: skip


def _hide_kernel_files(event: str, arguments: tuple[Any, ...]) -> None:
    is_read = event in ("open", "os.listdir", "os.scandir")
    if is_read and str(arguments[0]).startswith(("/proc/", "/sys/")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])


for module, prefixes in _PREFIXES.items():
    for name in dir(module):
        if name.startswith(prefixes):
            delattr(module, name)
os.process_cpu_count = os.cpu_count  # as `os` defines it without `sched_getaffinity`
sys.addaudithook(_hide_kernel_files)
portable.IS_LINUX = False
portable.PROC = "/proc/absent"  # for paths that are passed to OpenSSL or to connect(2)
