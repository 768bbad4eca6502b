"""Finds names by address: in-addr.arpa and ip6.arpa (`handlePtr` in agent/dns.go)."""

from __future__ import annotations

import ipaddress
from functools import partial

from proconsul.domain.catalog import Node
from proconsul.interfaces.dns import addresses
from proconsul.interfaces.dns.lookups import Lookups
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.runtime.single_flight import SingleFlight
from proconsul.util.steps import ROWS_PER_STEP, Steps
from proconsul.wire import dns
from proconsul.wire.dns import Name

_IPV4_ARPA, _IPV6_ARPA = (b"in-addr", b"arpa"), (b"ip6", b"arpa")


class ReverseNames:
    """Finds the name at an address."""

    def __init__(self, settings: DnsSettings) -> None:
        self._settings = settings
        self._rows: object = None
        self._nodes: SingleFlight[dict[bytes | None, Node]] | None = None

    async def name_at(self, lookups: Lookups, asked: Name) -> Name | None:
        """Returns the name of the node, or else of the service, at the address of `asked`.

        `asked` is in lower case. Raises `ProconsulError` or `TimeoutError` if the catalog cannot be read.
        """
        ip = reverse_address(asked)
        if not ip:
            return None
        settings = self._settings
        node = (await self._by_address(lookups)).get(addresses.ip_bytes(ip))
        if node is not None:
            return dns.name_of(f"{node.node}.node.{settings.datacenter}.{settings.domain_text}")
        for row in await lookups.service_at(ip):
            return dns.name_of(
                f"{row.service_name}.service.{row.datacenter}.{settings.domain_text}"
            )
        return None

    async def _by_address(self, lookups: Lookups) -> dict[bytes | None, Node]:
        """Returns all nodes by address. The index is built once for each new list of rows."""
        rows = (await lookups.nodes()).nodes or []
        if self._nodes is None or self._rows is not rows:
            self._rows, self._nodes = rows, SingleFlight.of_steps(partial(_by_address, rows))
        return await self._nodes


def _by_address(rows: list[Node]) -> Steps[dict[bytes | None, Node]]:
    """Returns the first node of each address."""
    found: dict[bytes | None, Node] = {}
    for count, node in enumerate(rows, start=1):
        found.setdefault(addresses.ip_bytes(node.address), node)
        if count % ROWS_PER_STEP == 0:
            yield
    found.pop(None, None)
    return found


def reverse_address(name: Name) -> str:
    """Returns the address of a name (in lower case) under in-addr.arpa or ip6.arpa, or ""."""
    labels, zone = name[:-2][::-1], name[-2:]
    try:
        if zone == _IPV4_ARPA and len(labels) == 4:
            return str(ipaddress.IPv4Address(b".".join(labels).decode("ascii")))
        if zone == _IPV6_ARPA and len(labels) == 32 and all(len(label) == 1 for label in labels):
            digits = b"".join(labels).decode("ascii")
            return str(ipaddress.IPv6Address(bytes.fromhex(digits)))
    except ValueError:
        pass
    return ""
