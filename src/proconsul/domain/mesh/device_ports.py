"""The ports of a device, and the syntax by which a caller names one of them.

They are not Consul's `Service.Ports`, which are the named ports of an application in the catalog.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Self, override

from msgspec import Struct

PORTS_MAX = 64
_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_NAMED = re.compile(r"(.+)/([0-9]+)", re.DOTALL)


class PortList(Struct, frozen=True):
    """The ports of one device. The protocol, TLS, the check and all rules for requests concern the first."""

    tcp: tuple[int, ...]
    """From 1 to `PORTS_MAX` different ports, in the order of their declaration."""

    @classmethod
    def parse(cls, texts: Iterable[str]) -> Self:
        """Parses ports and ranges, such as `80` and `5900-5903`. Raises ValueError."""
        ports: list[int] = []
        for text in texts:
            for port in _parse_range(text):
                if port in ports:
                    raise ValueError(f"the port {port} is given twice")
                if len(ports) == PORTS_MAX:
                    raise ValueError(f"a device has at most {PORTS_MAX} ports")
                ports.append(port)
        if not ports:
            raise ValueError("a device needs a port")
        return cls(tuple(ports))

    @property
    def first(self) -> int:
        return self.tcp[0]

    @property
    def further(self) -> tuple[int, ...]:
        return self.tcp[1:]

    def texts(self) -> Iterator[str]:
        """Yields the shortest input of `parse` that keeps the order."""
        for _, members in groupby(enumerate(self.tcp), key=lambda pair: pair[1] - pair[0]):
            low, *others = (port for _, port in members)
            yield f"{low}-{others[-1]}" if others else str(low)

    def at(self, host: str) -> str:
        """Returns HOST:PORTS."""
        return f"[{host}]:{self}" if ":" in host else f"{host}:{self}"

    @override
    def __str__(self) -> str:
        return ",".join(self.texts())


def _parse_range(text: str) -> range:
    if text.endswith("/udp"):
        raise ValueError("only TCP ports can be served")
    if match := _RANGE.fullmatch(text):
        low = int(match[1])
        high = int(match[2] or low)
        if 0 < low <= high < 1 << 16:
            return range(low, high + 1)
    raise ValueError("each must be a port from 1 to 65535, or a range such as 5900-5903")


def split_device_port(name: str) -> tuple[str, int]:
    """Splits `hmi.factory1/5900`. The port is 0 if the name has none. Raises ValueError if it is invalid."""
    if not (match := _NAMED.fullmatch(name)):
        return name, 0
    if not 0 < int(match[2][:6]) < 1 << 16 or len(match[2]) > len("65535"):
        raise ValueError("the port after / must be from 1 to 65535")
    return match[1], int(match[2])


def with_device_port(name: str, port: int) -> str:
    """Returns the input of `split_device_port`."""
    return f"{name}/{port}" if port else name
