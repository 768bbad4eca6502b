"""The loop of the unit `proconsul-firewall`: it restores our tables as soon as other software changes them.

The kernel reports each change of nftables by netlink(7). The flag `owner` would protect a table from a flush,
but before Linux 6.9 such a table vanishes with its process.

This process stays small, because it loads neither the configuration nor the command line. From time to
time it runs `services firewall`, which repeats a failed installation, and follows changes of users, of
declared devices and of the gateways' addresses.
"""

import errno
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
lazy from typing import NoReturn

from proconsul.host import system as host
from proconsul.host.firewall import tables
from proconsul.runtime import helper_process, portable
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import DEVICE_ADDRESSES_FILE
from proconsul.util.printable import escape_controls
lazy from proconsul.host import texts

PAUSE_S = 0.2
"""The least time between two repairs, in case other software undoes each."""
FIRST_REFRESH_S = 5.0
REFRESH_S = 600.0
REFRESH_TIMEOUT_S = 60.0
PASSWD = Path("/etc/passwd")
FILES_POLL_S = 2.0
_NETLINK_NETFILTER = 12
_NFNLGRP_NFTABLES = 7
_MESSAGE_BYTES_MAX = 1 << 16


def watch() -> NoReturn:
    """Replaces this process with the watcher. Raises `OSError` without the permission to watch."""
    portable.require_linux("The firewall")
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as events:
        events.bind((0, 1 << (_NFNLGRP_NFTABLES - 1)))
        events.set_inheritable(True)
        arguments = (events.fileno(), host.program(), texts.CONFIG_DIRECTORY, texts.DATA_DIRECTORY)
        command = helper_process.command_line(__name__, *map(str, arguments))
        os.execv(command[0], command)


def main(descriptor: str, program: str, config_directory: str, data_directory: str) -> NoReturn:
    """Runs until a signal ends the process. `descriptor` is the socket with the kernel's reports."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    due = threading.Event()
    for work in (
        partial(_refresh, due, program, Path(config_directory)),
        partial(_follow_files, due, Path(data_directory)),
    ):
        threading.Thread(target=work, daemon=True).start()
    with socket.socket(fileno=int(descriptor)) as events:
        while True:
            try:
                for name in tables.restore():
                    _report(f"Restored the table {name}, which other software had changed")
            except (CommandError, OSError) as error:
                _report(f"Cannot restore the rules: {tables.reason_of(error)}")
                due.set()
            time.sleep(PAUSE_S)
            _wait_for_change(events)


def _report(message: str) -> None:
    sys.stderr.write(escape_controls(f"{message}\n"))


def _wait_for_change(events: socket.socket) -> None:
    """Returns when a message has named one of our tables or was lost, and no further one is queued."""
    flags = 0
    while True:
        try:
            if tables.PREFIX.encode() in events.recv(_MESSAGE_BYTES_MAX, flags):
                flags = socket.MSG_DONTWAIT
        except BlockingIOError:
            return
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            flags = socket.MSG_DONTWAIT


def _follow_files(due: threading.Event, data_directory: Path) -> NoReturn:
    """`useradd` gives a deleted user's ID to the next one, so the rules must soon lose that ID."""
    paths = (PASSWD, data_directory / DEVICE_ADDRESSES_FILE)
    seen = None
    while True:
        changed_ns = tuple(map(_changed_ns, paths))
        if seen not in (None, changed_ns):
            due.set()
        seen = changed_ns
        time.sleep(FILES_POLL_S)


def _changed_ns(path: Path) -> int:
    try:
        return path.stat().st_ctime_ns
    except OSError:
        return 0


def _refresh(due: threading.Event, program: str, config_directory: Path) -> NoReturn:
    """The pauses begin short, because the agent learns of other machines soon after a boot."""
    pause_s = FIRST_REFRESH_S
    while True:
        pause_s = FIRST_REFRESH_S if due.wait(pause_s) else min(4 * pause_s, REFRESH_S)
        due.clear()
        # `services add` holds this lock while it has rules for an instance that has no file yet.
        with suppress(OSError, subprocess.TimeoutExpired), host.locked(config_directory):
            command = [program, "services", "firewall"]
            subprocess.run(
                command, stdout=subprocess.DEVNULL, timeout=REFRESH_TIMEOUT_S, check=False
            )
