"""The session that a person gets instead of a shell. It runs nothing, and stays open for PuTTY's tunnels."""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, override

import asyncssh

from proconsul.runtime.wakeup import Signal

LINE_BYTES_MAX = 8 << 10
TYPED_BYTES_MAX = 128 << 10
"""Further input is ignored, because each byte costs a step of the interpreter."""
LINES_MAX = 4
"""Of the lines that nobody has read, only the latest are kept."""
_LEAVE = b"\x03\x04"
"""Ctrl-C and Ctrl-D."""
_ERASE = b"\x08\x7f"
_LINE_ENDS = b"\r\n"


class SshTerminal(asyncssh.SSHServerSession[bytes]):
    """One session channel. It implements `Terminal`."""

    _channel: asyncssh.SSHServerChannel[bytes]

    def __init__(
        self, start: Callable[[SshTerminal], asyncio.Task[Any]], command_refusal: str
    ) -> None:
        """`start` runs when she asks for a shell. Its task is cancelled when the channel closes."""
        self._start = start
        self._command_refusal = command_refusal
        self._greeting: asyncio.Task[Any] | None = None
        self._has_pty = self._is_paused = self._has_input_ended = False
        self._typed_bytes = 0
        self._line = bytearray()
        self._lines = deque[str](maxlen=LINES_MAX)
        self._is_after_return = False
        self._changed = Signal()

    async def write(self, text: str) -> None:
        """Shows lines that end with a line feed. It waits while her client does not read."""
        while self._is_paused:
            await self._changed.wait(None)
        self.notify(text)

    def notify(self, text: str) -> None:
        """Shows lines, unless her client does not read."""
        self._send((text.replace("\n", "\r\n") if self._has_pty else text).encode())

    async def read_line(self) -> str | None:
        """Returns the next line that she types, or None at the end of her input."""
        while not (self._lines or self._has_input_ended):
            await self._changed.wait(None)
        return self._lines.popleft() if self._lines else None

    def _send(self, data: bytes) -> None:
        if not (self._is_paused or self._channel.is_closing()):
            self._channel.write(data)

    def _type(self, key: int) -> bytes:
        """Edits the line, which has only printable ASCII. Returns the echo."""
        is_after_return, self._is_after_return = self._is_after_return, key == ord("\r")
        if key == ord("\n") and is_after_return:
            return b""
        if key in _LINE_ENDS:
            self._end_line()
            return b"\r\n"
        if key in _ERASE and self._line:
            self._line.pop()
            return b"\b \b"
        if ord(" ") <= key <= ord("~") and len(self._line) < LINE_BYTES_MAX:
            self._line.append(key)
            return bytes([key])
        return b""

    def _end_line(self) -> None:
        self._lines.append(self._line.decode())
        self._line.clear()
        self._changed.fire()

    @override
    def connection_made(self, chan: asyncssh.SSHServerChannel[bytes]) -> None:
        self._channel = chan

    @override
    def pty_requested(
        self, term_type: str, term_size: tuple[int, int, int, int], term_modes: Mapping[int, int]
    ) -> bool:
        self._has_pty = True
        return True

    @override
    def shell_requested(self) -> bool:
        return True

    @override
    def exec_requested(self, command: str) -> bool:
        return True  # A plain refusal could not carry a reason.

    @override
    def session_started(self) -> None:
        if self._channel.get_command() is None:
            self._greeting = self._greeting or self._start(self)
        elif not self._channel.is_closing():
            ending = "\r\n" if self._has_pty else "\n"
            self._channel.write_stderr(f"{self._command_refusal}{ending}".encode())
            self._channel.exit(1)

    @override
    def data_received(self, data: bytes, datatype: asyncssh.DataType) -> None:
        if self._has_pty and any(key in data for key in _LEAVE):
            self._channel.exit(0)
            return
        self._typed_bytes += len(data)
        if self._typed_bytes > TYPED_BYTES_MAX:
            return
        echo = b"".join(map(self._type, data))
        if self._has_pty:
            self._send(echo)

    @override
    def eof_received(self) -> bool:
        if self._line:
            self._end_line()
        self._has_input_ended = True
        self._changed.fire()
        return True  # `ssh -L ... </dev/null` keeps its tunnels

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._greeting:
            self._greeting.cancel()

    @override
    def pause_writing(self) -> None:
        self._is_paused = True

    @override
    def resume_writing(self) -> None:
        self._is_paused = False
        self._changed.fire()
