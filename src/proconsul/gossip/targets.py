"""Parses and resolves the nodes to join, as operators write them. Explains why a join failed."""

import asyncio
import socket
from collections.abc import Sequence
from ipaddress import ip_address

from msgspec import Struct

from proconsul.domain.error_decoder import GossipKeyError, is_error
from proconsul.util.address import Address, is_resolvable
from proconsul.util.errors import ProconsulError

ADDRESSES_MAX = 64
"""How many addresses of one host name are tried."""
RESOLVE_S = 10.0


class TargetError(ProconsulError):
    """A join target cannot be parsed or resolved."""


class JoinTarget(Struct, frozen=True):
    """A parsed target. `node` is empty unless the target names it (`name/host:port`)."""

    node: str
    host: str
    port: int


def parse_target(text: str, default_port: int) -> JoinTarget:
    """Parses `host`, `host:port`, `[v6]`, `[v6]:port` or `v6`, optionally after `name/`.

    Raises `TargetError`.
    """
    node, slash, rest = text.rpartition("/")
    if slash and not node:
        raise TargetError(f"{text!r}: the node name before '/' is empty")
    host = rest
    port = ""
    if rest.startswith("["):
        host, bracket, tail = rest[1:].partition("]")
        if not bracket or (tail and not tail.startswith(":")):
            raise TargetError(f"{text!r}: unbalanced brackets in the address")
        port = tail[1:]
    elif rest.count(":") == 1:
        host, port = rest.split(":")
    if not host:
        raise TargetError(f"{text!r}: the host is empty")
    if port and not (
        port.isascii() and port.isdigit() and len(port) < 16 and 0 < int(port) < 65536
    ):
        raise TargetError(f"{text!r}: {port!r} is not a port")
    return JoinTarget(node, host, int(port) if port else default_port)


async def resolve(target: JoinTarget) -> list[Address]:
    """Returns all addresses of the target, in the resolver's order. Raises `TargetError`."""
    try:
        return [(str(ip_address(target.host)), target.port)]
    except ValueError:
        pass
    if not is_resolvable(target.host):
        raise TargetError(f"lookup {target.host}: no such host")
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(RESOLVE_S):
            found = await loop.getaddrinfo(target.host, target.port, type=socket.SOCK_STREAM)
    except TimeoutError:
        raise TargetError(f"lookup {target.host}: no answer within {RESOLVE_S:.0f} s") from None
    except OSError as error:
        reason = error.strerror or str(error)
        raise TargetError(f"lookup {target.host}: {reason.lower()}") from error
    addresses = dict.fromkeys((str(entry[4][0]), int(entry[4][1])) for entry in found)
    return list(addresses)[:ADDRESSES_MAX]


KEY_MISMATCH_HINT = (
    "The gossip keys here differ from theirs: compare `encrypt` with `keyring -list` at a member, and"
    " finish a rotation in progress with `keyring -use`. Keys in serf/*.keyring in the data directory have"
    " priority over `encrypt`: remove these files if they are old"
)


class JoinError(ProconsulError):
    """None of the nodes could be joined. `failures` has (target, reason) for each."""

    def __init__(self, failures: Sequence[tuple[str, str]]) -> None:
        count = len(failures)
        lines = "".join(f"\n\t* Failed to join {target}: {reason}" for target, reason in failures)
        if any(is_error(reason, GossipKeyError) for _, reason in failures):
            lines += f"\n{KEY_MISMATCH_HINT}"
        super().__init__(f"{count} error{'s' * (count != 1)} occurred:{lines}")
        self.failures = tuple(failures)
