"""The channel by which a person's browser returns from a sign-in. The entrance answers it itself."""

import asyncio
from typing import override

import asyncssh

from proconsul.runtime.time_limit import wait_for_event

HEAD_BYTES_MAX = 16 << 10
HEAD_S = 30.0


class BrowserRequest(asyncssh.SSHTCPSession[bytes]):
    """Collects the head of one HTTP request."""

    def __init__(self) -> None:
        self._head = b""
        self._has_ended = asyncio.Event()

    async def request_line(self) -> bytes | None:
        """Returns None if the head is incomplete, too long or too late."""
        await wait_for_event(self._has_ended, HEAD_S)
        return self._head.partition(b"\r\n")[0] if b"\r\n\r\n" in self._head else None

    @override
    def data_received(self, data: bytes, datatype: asyncssh.DataType) -> None:
        self._head += data[: HEAD_BYTES_MAX - len(self._head)]
        if len(self._head) == HEAD_BYTES_MAX or b"\r\n\r\n" in self._head:
            self._has_ended.set()

    @override
    def eof_received(self) -> bool:
        self._has_ended.set()
        return True
