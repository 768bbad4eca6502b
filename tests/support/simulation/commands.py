"""Runs the real command line in a simulated process.

Commands are blocking code. Each runs in a greenlet, which lets the simulation continue whenever the
command sleeps or waits for a socket.
"""

import asyncio
import io
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from typing import Any

from greenlet import getcurrent, greenlet

from proconsul.cli.main import main
from proconsul.util.address import Address

_TOKEN = "CONSUL_HTTP_TOKEN"
_INTERRUPTED = 130


@dataclass(frozen=True)
class Result:
    """How a command ended. It is true if the command succeeded."""

    status: int
    output: str
    """Standard output and standard error."""
    stdout: str = ""
    """Only standard output."""

    def __bool__(self) -> bool:
        return self.status == 0


def block_on(work: Awaitable[Any]) -> Any:
    """Returns the result of `work` to blocking code that `run_blocking` has started."""
    return getcurrent().parent.switch(work)


async def run_blocking(
    call: Callable[[], Any], stdout: Any = None, stderr: Any = None, token: str = ""
) -> Any:
    """Returns `call()`, which prints to these streams and finds the token in its environment."""
    child = greenlet(lambda _: call())
    resume = child.switch
    value = None
    while True:
        with redirect_stdout(stdout), redirect_stderr(stderr), _exported(token):
            work = resume(value)
        if child.dead:
            return work
        try:
            resume = child.switch
            value = await work
        except BaseException as error:  # noqa: BLE001 - raised again in the greenlet
            resume = child.throw
            value = error


@contextmanager
def _exported(token: str) -> Iterator[None]:
    os.environ[_TOKEN] = token
    try:
        yield
    finally:
        del os.environ[_TOKEN]


async def run_command(words: Sequence[str], token: str = "") -> Result:
    """Runs `proconsul WORDS...`. Raises `KeyboardInterrupt` if the command has caught the tests' Ctrl-C."""
    both = bytearray()
    own = _Captured(both)
    with (
        io.TextIOWrapper(own, encoding="utf-8", write_through=True) as stdout,
        io.TextIOWrapper(_Captured(both), encoding="utf-8", write_through=True) as stderr,
    ):
        status = await run_blocking(lambda: main(words), stdout, stderr, token)
        if status == _INTERRUPTED:
            raise KeyboardInterrupt
        return Result(
            status, both.decode(errors="replace"), own.getvalue().decode(errors="replace")
        )


class _Captured(io.BytesIO):
    """Also appends what is written to `both`, which has two streams in the order of their writes."""

    def __init__(self, both: bytearray) -> None:
        super().__init__()
        self._both = both

    def write(self, data: Any) -> int:
        self._both += data
        return super().write(data)


class BlockingSocket:
    """As much of a TCP socket as `http.client` needs. It is closed when its process ends."""

    def __init__(self, address: Address, *_: object) -> None:
        self._reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(self._reader)
        connecting = asyncio.get_running_loop().create_connection(lambda: protocol, *address)
        self._transport, _ = block_on(connecting)
        self.sendall = self._transport.write

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Response(self._reader, self._transport))

    def setsockopt(self, *_: object) -> None:
        pass

    settimeout = setsockopt

    def close(self) -> None:
        pass


class _Response(io.RawIOBase):
    def __init__(self, reader: asyncio.StreamReader, transport: asyncio.Transport) -> None:
        self._reader = reader
        self._transport = transport

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = block_on(self._reader.read(len(buffer)))
        buffer[: len(data)] = data
        return len(data)

    def close(self) -> None:
        self._transport.close()
        super().close()
