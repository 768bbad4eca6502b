"""Runs commands for operators, with or without a shell, and passes on their output as it comes."""

import asyncio
import contextlib
import os
import signal
from asyncio.subprocess import Process, SubprocessStreamProtocol
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import override

from proconsul.util.errors import ProconsulError

END_S = 5.0
"""How long we wait for a command that was killed."""
BUFFER_BYTES = 65536


class CommandFailed(ProconsulError):
    """The command could not be started. Its `__cause__` is the system's error."""


class _Streams(SubprocessStreamProtocol):
    @override
    def pipe_connection_lost(self, fd: int, exc: Exception | None) -> None:
        """A command need not read its input. asyncio would log that as an error that nobody retrieved."""
        super().pipe_connection_lost(fd, exc if fd else None)


class RunningCommand:
    """A running command, whose stdout and stderr are one stream.

    Use `async with`. At the end, it kills a command that still runs, together with its children, and closes
    the pipes. Children of a command that has ended by itself are not killed, but get SIGPIPE if they
    write to its output.
    """

    def __init__(
        self, transport: asyncio.SubprocessTransport, streams: SubprocessStreamProtocol
    ) -> None:
        self._transport = transport
        self._process = Process(transport, streams, asyncio.get_running_loop())

    async def read(self, size: int) -> bytes:
        """Returns up to `size` bytes of output as soon as there are any, and b"" at its end."""
        assert self._process.stdout is not None
        return await self._process.stdout.read(size)

    async def output(self, size: int, idle_s: float, silence_s: float) -> AsyncIterator[bytes]:
        """Yields output in chunks of at most `size` bytes, or less after `idle_s` seconds without more.

        An empty chunk means that nothing came for `silence_s`.
        """
        buffered = b""
        while True:
            try:
                async with asyncio.timeout(idle_s if buffered else silence_s):
                    more = await self.read(size - len(buffered))
            except TimeoutError:
                yield buffered
                buffered = b""
                continue
            buffered += more
            if not more:
                if buffered:
                    yield buffered
                return
            if len(buffered) >= size:
                yield buffered
                buffered = b""

    async def status(self) -> int:
        """Returns the exit status, or -1 if a signal ended the command, as in Go."""
        return max(await self._process.wait(), -1)

    async def __aenter__(self) -> RunningCommand:
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            if self._process.returncode is None:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.killpg(self._process.pid, signal.SIGKILL)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(END_S):
                        await self._process.wait()
        finally:
            # Otherwise the pipe of the output stays open until the last child has ended.
            with contextlib.suppress(PermissionError):
                self._transport.close()


def shell_command(script: str) -> list[str]:
    """Returns the arguments that run `script` in the shell that SHELL names."""
    return [os.environ.get("SHELL") or "/bin/sh", "-c", script]


async def start_command(
    argv: Sequence[str],
    *,
    stdin: bytes = b"",
    environment: Mapping[str, str] | None = None,
    pass_fds: Sequence[int] = (),
) -> RunningCommand:
    """Starts a command in its own process group. Raises `CommandFailed`."""
    loop = asyncio.get_running_loop()
    try:
        transport, streams = await loop.subprocess_exec(
            lambda: _Streams(BUFFER_BYTES, loop),
            *argv,
            stdin=asyncio.subprocess.PIPE if stdin else asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env={**os.environ, **(environment or {})},
            start_new_session=True,
            pass_fds=pass_fds,
        )
    except (OSError, ValueError) as error:
        raise CommandFailed(f"{argv[0] if argv else 'nothing'}: {error}") from error
    if streams.stdin is not None:
        # The command may end without reading its input, for which uvloop raises RuntimeError
        with contextlib.suppress(OSError, RuntimeError):
            streams.stdin.write(stdin)
            streams.stdin.close()
    return RunningCommand(transport, streams)
