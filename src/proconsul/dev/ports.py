"""Finds free ports for programs that cannot choose one themselves and report it."""

import itertools
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

# These are below the ports of outgoing connections, which Linux may take at any moment.
_FIRST = 22_000
_COUNT = 10_000

_BLOCK = 100


def _claim(offset: int) -> range:
    """Reserves a block of ports for this process. The result is empty if another process has the block.

    A port looks free until its program has started, and again during a restart. So that no other test process
    takes it then, the first port of the block stays bound for as long as this process lives.
    """
    first = _FIRST + (os.getpid() * _BLOCK + offset) % _COUNT
    with socket.socket() as claim:
        try:
            claim.bind(("127.0.0.1", first))
        except OSError:
            return range(0)
        claim.detach()
    return range(first + 1, first + _BLOCK)


_ports = itertools.chain.from_iterable(map(_claim, range(0, _COUNT, _BLOCK)))
_returned: list[int] = []


def _is_free(host: str, port: int) -> bool:
    with (
        socket.socket(socket.AF_INET, socket.SOCK_STREAM) as tcp,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp,
    ):
        try:
            tcp.bind((host, port))
            udp.bind((host, port))
        except OSError:
            return False
    return True


def free_port(host: str = "127.0.0.1") -> int:
    """Returns a free port of `host` for TCP and UDP that no other call returns, in any running process."""
    for port in _ports:
        if _is_free(host, port):
            return port
    raise OSError(f"no port of {host} is free for tests: run fewer of them at the same time")


def free_ports(count: int) -> list[int]:
    """Returns `count` free ports of 127.0.0.1."""
    return [free_port() for _ in range(count)]


@contextmanager
def borrowed_ports(count: int) -> Iterator[list[int]]:
    """Yields free ports of 127.0.0.1 that later blocks may get again, so that a long run never runs out."""
    ports = [port for port in _returned if _is_free("127.0.0.1", port)][:count]
    _returned[:] = [port for port in _returned if port not in ports]
    try:
        ports += free_ports(count - len(ports))
        yield ports
    finally:
        _returned.extend(ports)
