"""Recognises the addresses of services that are neither an IP address nor a host name.

DNS would publish such an address as a CNAME that no client can resolve. The check applies where a new
registration enters an agent. Servers and the loading of stored services do not repeat it, so that a service
with such an address keeps its health checks.

It refuses known mistakes instead of admitting only valid names. Working clients of Consul register IPv6
addresses in brackets, names with underscores, the paths of Unix sockets, and URLs under tags of their own.
"""

import re
from collections.abc import Mapping

from proconsul.util.address import is_ip
from proconsul.util.printable import printable
from proconsul.util.refusal import Refusal
lazy from proconsul.domain.catalog.types import NodeService

_PUBLISHED_TAGS = ("lan", "lan_ipv4", "lan_ipv6", "wan", "wan_ipv4", "wan_ipv6")
_SOCKET_PREFIXES = ("/", "@", "unix:")
_SEPARATOR = re.compile(r"[\s:/@,\[\]]")
"""It belongs to a port, a URL, a network, a list, or a mistyped IPv6 address."""
_DOTTED_NUMBERS = re.compile(r"\d*+\.[\d.]*+")
_QUOTED_CHARS_MAX = 256


def address_problem(address: str, tagged: Mapping[str, str]) -> Refusal | None:
    """Checks a service's address, and those tagged ones that DNS publishes. An empty one means the node's."""
    for text in (address, *(tagged.get(tag, "") for tag in _PUBLISHED_TAGS)):
        host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
        is_suspect = _SEPARATOR.search(text) or _DOTTED_NUMBERS.fullmatch(text)
        if is_suspect and not (is_ip(host) or text.startswith(_SOCKET_PREFIXES)):
            return Refusal(
                f"Invalid service address {printable(text[:_QUOTED_CHARS_MAX])}: give only an IP address"
                " or a host name, and give the port separately"
            )
    return None


def service_address_problem(service: NodeService) -> Refusal | None:
    """Returns `address_problem` for a decoded service."""
    tagged = service.tagged_addresses or {}
    return address_problem(service.address, {tag: row.address for tag, row in tagged.items()})
