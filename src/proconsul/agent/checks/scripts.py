"""Runs the scripts of health checks as child processes (`agent/checks`, `CheckMonitor`)."""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from proconsul.agent.checks.network import ProbeError
from proconsul.runtime.subprocesses import (
    BUFFER_BYTES,
    CommandFailed,
    RunningCommand,
    start_command,
)
from proconsul.util.goduration import format_duration

_PIPES_END_S = 1.0
"""Children of a script may keep its output open after it has exited. We wait for them no longer than this."""


class ScriptResult(NamedTuple):
    """`output` is the end of stdout and stderr together, with a note if they were longer."""

    status: int
    output: str


class ScriptTimeoutError(ProbeError):
    """The script ran too long and was killed, with everything it had started."""


class OutputTail:
    """The last bytes of an output, and its total length."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._data = bytearray()
        self._total = 0

    def add(self, data: bytes) -> None:
        self._total += len(data)
        self._data += data
        del self._data[: -self._size]

    def text(self) -> str:
        """Returns the last bytes as text, with a note if the output was longer."""
        text = self._data.decode("utf-8", "replace")
        if self._total <= self._size:
            return text
        return f"Captured {self._size} of {self._total} bytes\n...\n{text}"


def captured(data: bytes, size: int) -> str:
    """Returns the end of `data` in the same form as a script's output."""
    tail = OutputTail(size)
    tail.add(data)
    return tail.text()


async def run_script(args: Sequence[str], timeout_s: float, output_max: int) -> ScriptResult:
    """Runs a program to its end. Raises `ProbeError` if it cannot be started or takes too long."""
    try:
        command = await start_command(args)
    except CommandFailed as error:
        raise ProbeError(_start_failure(args[0], error.__cause__)) from error
    tail = OutputTail(output_max)
    reading = asyncio.ensure_future(_read(command, tail))  # noqa: TID251 - awaited below
    try:
        async with command:
            async with asyncio.timeout(timeout_s):
                status = await command.status()
            await asyncio.wait([reading], timeout=_PIPES_END_S)
    except TimeoutError:
        text = f"Timed out ({format_duration(timeout_s)}) running check"
        output = tail.text()
        raise ScriptTimeoutError(f"{text}\n\n{output}" if output else text) from None
    finally:
        reading.cancel()
    return ScriptResult(status, tail.text())


async def _read(command: RunningCommand, tail: OutputTail) -> None:
    while data := await command.read(BUFFER_BYTES):
        tail.add(data)


def _start_failure(program: str, error: BaseException | None) -> str:
    if isinstance(error, FileNotFoundError) and "/" not in program:
        return f'exec: "{program}": executable file not found in $PATH'
    reason = getattr(error, "strerror", "") or str(error)
    return f"fork/exec {program}: {reason.lower()}"
