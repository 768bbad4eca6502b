"""Starts child processes of commands, with or without a shell, and forwards signals to them.

It follows Consul's `agent/exec` and `ForwardSignals`.
"""

import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import FrameType

from proconsul.util.command_errors import CommandError
from proconsul.util.refusal import Refusal

_FORWARDED = (signal.SIGINT, signal.SIGTERM)


def start(
    args: Sequence[str],
    *,
    shell: bool,
    environment: Mapping[str, str],
    stdin: int | None = subprocess.DEVNULL,
    process_group: int | None = None,
) -> subprocess.Popen[bytes]:
    """Starts a child. With `shell`, the words are joined for the shell in `SHELL`, or /bin/sh.

    Raises `CommandError`.
    """
    command = [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(args)] if shell else list(args)
    try:
        return subprocess.Popen(
            command, stdin=stdin, env={**os.environ, **environment}, process_group=process_group
        )
    except OSError as error:
        if isinstance(error, FileNotFoundError) and "/" not in command[0]:
            raise CommandError(
                f'Error starting handler: exec: "{command[0]}": executable file not found in $PATH'
            ) from None
        raise CommandError(
            f"Error starting handler: fork/exec {command[0]}: {(error.strerror or '').lower()}"
        ) from None


def exit_problem(child: subprocess.Popen[bytes]) -> Refusal | None:
    """Returns how a finished child failed, in Go's words, or None if it did not."""
    status = child.returncode
    if status < 0:
        return Refusal(f"signal: {signal.strsignal(-status) or -status}".lower())
    return Refusal(f"exit status {status}") if status else None


@contextmanager
def signals_forwarded(child: subprocess.Popen[bytes]) -> Iterator[None]:
    """Forwards the signals that this process gets to the child."""

    def forward(number: int, _frame: FrameType | None) -> None:
        if child.poll() is None:
            child.send_signal(number)

    before = {number: signal.signal(number, forward) for number in _FORWARDED}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
