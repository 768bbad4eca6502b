"""Finds names by address: in-addr.arpa and ip6.arpa (`handlePtr` in agent/dns.go)."""

import ipaddress

from proconsul.domain.catalog.types import Node
from proconsul.interfaces.dns import addresses
from proconsul.interfaces.dns.lookups import Lookups
from proconsul.interfaces.dns.settings import DnsSettings
from proconsul.wire import dns
from proconsul.wire.dns import Name

_IPV4_ARPA = (b"in-addr", b"arpa")
_IPV6_ARPA = (b"ip6", b"arpa")


class ReverseNames:
    """Finds the name at an address."""

    def __init__(self, settings: DnsSettings) -> None:
        self._settings = settings
        self._rows: object = None
        self._nodes: dict[bytes | None, Node] = {}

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
        """Returns the first node of each address. The index is built once for each new list of rows."""
        rows = (await lookups.nodes()).nodes or []
        if self._rows is not rows:
            self._nodes = {addresses.ip_bytes(node.address): node for node in reversed(rows)}
            self._nodes.pop(None, None)
            self._rows = rows
        return self._nodes


def reverse_address(name: Name) -> str:
    """Returns the address of a name (in lower case) under in-addr.arpa or ip6.arpa, or ""."""
    labels = name[:-2][::-1]
    zone = name[-2:]
    try:
        if zone == _IPV4_ARPA and len(labels) == 4:
            return str(ipaddress.IPv4Address(b".".join(labels).decode("ascii")))
        if zone == _IPV6_ARPA and len(labels) == 32 and all(len(label) == 1 for label in labels):
            digits = b"".join(labels).decode("ascii")
            return str(ipaddress.IPv6Address(bytes.fromhex(digits)))
    except ValueError:
        pass
    return ""
