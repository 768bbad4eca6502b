"""The ports of a device, and the syntax by which a caller names one of them.

They are not Consul's `Service.Ports`, which are the named ports of an application in the catalog.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Self, override

from msgspec import Struct

PORTS_MAX = 64
UDP_SUFFIX = "/udp"
ONLY_SIDECARS = "only an Envoy sidecar carries UDP: use `proconsul services add -upstream`"
_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_NAMED = re.compile(r"(.+)/([0-9]+)", re.DOTALL)


class PortList(Struct, frozen=True):
    """The ports of one device. The protocol, TLS, the check and rules for requests concern TCP's first."""

    tcp: tuple[int, ...]
    """Different ports, in the order of their declaration. It is empty if the device has only UDP."""
    udp: tuple[int, ...] = ()
    """Both lists together have from 1 to `PORTS_MAX` ports."""

    @classmethod
    def parse(cls, texts: Iterable[str]) -> Self:
        """Parses ports and ranges, such as `80`, `5900-5903` and `161/udp`. Raises ValueError."""
        tcp: list[int] = []
        udp: list[int] = []
        for text in texts:
            is_udp = text.endswith(UDP_SUFFIX)
            ports = udp if is_udp else tcp
            for port in _parse_range(text.removesuffix(UDP_SUFFIX)):
                if port in ports:
                    raise ValueError(f"the port {port_text(port, is_udp=is_udp)} is given twice")
                if len(tcp) + len(udp) == PORTS_MAX:
                    raise ValueError(f"a device has at most {PORTS_MAX} ports")
                ports.append(port)
        if not (tcp or udp):
            raise ValueError("a device needs a port")
        return cls(tuple(tcp), tuple(udp))

    @property
    def first(self) -> int:
        """The port that the catalog shows. It is one of UDP only if there is no other."""
        return (self.tcp or self.udp)[0]

    @property
    def further(self) -> tuple[int, ...]:
        """The TCP ports after the first."""
        return self.tcp[1:]

    def without(self, other: PortList) -> PortList:
        """Returns the ports that the other list lacks. There may be none."""
        return PortList(
            tuple(port for port in self.tcp if port not in other.tcp),
            tuple(port for port in self.udp if port not in other.udp),
        )

    def singles(self) -> list[str]:
        """Returns the input of `parse` with each range spelled out."""
        return [*map(str, self.tcp), *(port_text(port, is_udp=True) for port in self.udp)]

    def texts(self) -> Iterator[str]:
        """Yields the shortest input of `parse` that keeps the order."""
        for ports, suffix in ((self.tcp, ""), (self.udp, UDP_SUFFIX)):
            for _, members in groupby(enumerate(ports), key=lambda pair: pair[1] - pair[0]):
                low, *others = (port for _, port in members)
                yield f"{low}-{others[-1]}{suffix}" if others else f"{low}{suffix}"

    def at(self, host: str) -> str:
        """Returns HOST:PORTS."""
        return f"[{host}]:{self}" if ":" in host else f"{host}:{self}"

    @override
    def __str__(self) -> str:
        return ",".join(self.texts())


def _parse_range(text: str) -> range:
    if match := _RANGE.fullmatch(text):
        low = int(match[1])
        high = int(match[2] or low)
        if 0 < low <= high < 1 << 16:
            return range(low, high + 1)
    raise ValueError(
        "each must be a port from 1 to 65535, or a range such as 5900-5903, and may end in /udp"
    )


def split_device_port(name: str) -> tuple[str, int]:
    """Splits `hmi.factory1/5900` for a TCP call. The port is 0 if the name has none. Raises ValueError."""
    if name.endswith(UDP_SUFFIX) and _NAMED.fullmatch(name.removesuffix(UDP_SUFFIX)):
        raise ValueError(ONLY_SIDECARS)
    if not (match := _NAMED.fullmatch(name)):
        return name, 0
    if not 0 < int(match[2][:6]) < 1 << 16 or len(match[2]) > len("65535"):
        raise ValueError("the port after / must be from 1 to 65535")
    return match[1], int(match[2])


def port_text(port: int, *, is_udp: bool) -> str:
    """Returns `502` or `161/udp`."""
    return f"{port}{UDP_SUFFIX}" if is_udp else str(port)


def with_device_port(name: str, port: int, *, is_udp: bool = False) -> str:
    """Returns the name by which a caller asks for a port, such as `plc.factory1/161/udp`."""
    return f"{name}/{port_text(port, is_udp=is_udp)}" if port else name
