"""Saves the coverage of agents that tests kill. `make coverage` loads this into every Python process.

coverage.py writes its data when a process exits, but most agents end by SIGKILL. Here they first get a
signal on which they save their data and kill themselves, so that they still run no cleanup.
"""

import atexit
import contextlib
import os
import signal
import subprocess
import sys

SAVE_TIMEOUT_S = 60.0
_send_signal = subprocess.Popen.send_signal


def _save_and_die(*_: object) -> None:
    try:
        sys.modules["coverage"].Coverage.current().save()
    finally:
        os.kill(os.getpid(), signal.SIGKILL)


def _send_signal_after_saving(process: subprocess.Popen[bytes], number: int) -> None:
    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
        is_agent = number == signal.SIGKILL and "agent" in process.args
        if is_agent and os.path.samefile(f"/proc/{process.pid}/exe", sys.executable):
            _send_signal(process, signal.SIGRTMIN)
            _send_signal(process, signal.SIGCONT)
            process.wait(SAVE_TIMEOUT_S)
    _send_signal(process, number)


signal.signal(signal.SIGRTMIN, _save_and_die)
# A process that exits is saving its data already
atexit.register(signal.signal, signal.SIGRTMIN, signal.SIG_IGN)
subprocess.Popen.send_signal = _send_signal_after_saving
