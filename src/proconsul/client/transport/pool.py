"""The open connections of one client. Threads, tasks and forked processes never share a connection."""

import os
import select
import time
from collections import deque
from contextlib import suppress
from typing import Protocol

from proconsul.client.errors import ClientClosedError

IDLE_MAX = 8
"""An agent limits the connections of each address."""
IDLE_S_MAX = 30.0
"""A firewall may have dropped an older connection without notice."""


class _Connection(Protocol):
    def fileno(self) -> int:
        """Returns the descriptor of the socket, or -1 if it cannot take another request."""

    def interrupt(self) -> None:
        """Makes the request in flight fail. Its sender still closes the connection."""

    def close(self) -> None: ...


class KeepAlivePool[ConnectionT: _Connection]:
    """Keeps connections for reuse. It uses only atomic operations, as a fork could inherit a held lock."""

    def __init__(self) -> None:
        self._idle: deque[tuple[ConnectionT, int, float]] = deque()
        """Each connection with the ID of its process and the time of its last use."""
        self._busy: dict[ConnectionT, int] = {}
        self._inherited: list[ConnectionT] = []
        """The connections of a parent process. Their finalizers would act on its event loop."""
        self._is_closed = False

    def check_open(self) -> None:
        """Raises `ClientClosedError` after `close`."""
        if self._is_closed:
            raise ClientClosedError("the client is closed") from None

    def take(self) -> ConnectionT | None:
        """Returns an idle connection that the agent has not closed, if there is one."""
        self.check_open()
        with suppress(IndexError):
            while True:
                connection, process, used_at = self._idle.pop()
                is_recent = time.monotonic() - used_at < IDLE_S_MAX
                if process == os.getpid() and is_recent and _is_silent(connection.fileno()):
                    return connection
                self._discard(connection, process)
        return None

    def _discard(self, connection: ConnectionT, process: int) -> None:
        connection.close()
        if process != os.getpid():
            self._inherited.append(connection)

    def begin(self, connection: ConnectionT) -> None:
        """Notes that a request is in flight, so that `close` interrupts it."""
        self._busy[connection] = os.getpid()
        self.check_open()

    def finish(self, connection: ConnectionT, *, is_reusable: bool) -> None:
        """Keeps the connection for the next request, or closes it."""
        self._busy.pop(connection, None)
        if is_reusable and len(self._idle) < IDLE_MAX:
            self._idle.append((connection, os.getpid(), time.monotonic()))
        else:
            connection.close()
        if self._is_closed:
            self.close()

    def close(self) -> None:
        """Closes the idle connections, and interrupts the others."""
        self._is_closed = True
        for connection, process in self._busy.copy().items():
            if process == os.getpid():
                connection.interrupt()
        with suppress(IndexError):
            while True:
                self._discard(*self._idle.pop()[:2])


def _is_silent(descriptor: int) -> bool:
    """Returns True if the socket is open and has nothing to read, not even its end."""
    if descriptor < 0:
        return False
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return not poller.poll(0)
