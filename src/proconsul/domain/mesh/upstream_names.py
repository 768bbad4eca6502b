"""The syntax in which operators name an upstream. `services add`, `mesh why` and the path test share it."""

import re
from typing import NamedTuple, Self

_SYNTAX = re.compile(
    r"([\w-]+)(?:\.([a-z0-9_-]+)(\.peer)?)?(?:/([1-9]\d{0,4})(/udp)?)?(?::(\d{1,5}))?", re.ASCII
)
_DNS_NAME = re.compile(
    r"(.+)\.(?:service|connect|virtual)(?:\.([\w-]+)(?:\.dc)?)?\.consul", re.ASCII
)
_HOST_NAME = re.compile(r"([\w-]+)(?:\.([\w-]+))?\.mesh\.consul", re.ASCII)


def split_host_name(host: str) -> tuple[str, str] | None:
    """Returns the service and the datacenter, or "", of a name from our DNS or from `/etc/hosts`."""
    match = _DNS_NAME.fullmatch(host) or _HOST_NAME.fullmatch(host)
    return (match[1], match[2] or "") if match else None


class UpstreamName(NamedTuple):
    """At most one of `datacenter` and `peer` is set."""

    service: str
    datacenter: str = ""
    peer: str = ""
    port: int | None = None
    """The port at which the caller's sidecar accepts the calls."""
    device_port: int = 0
    """The port of the called device, or 0 for the first or only one."""
    is_udp: bool = False

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parses NAME[.DATACENTER|.PEER.peer][/DEVICE_PORT[/udp]][:PORT]. Returns None for other text."""
        if not (match := _SYNTAX.fullmatch(text)):
            return None
        service, place, is_peer, device_port, is_udp, port = match.groups("")
        name = cls(service, peer=place) if is_peer else cls(service, datacenter=place)
        name = name._replace(
            port=int(port) if port else None, device_port=int(device_port or 0), is_udp=bool(is_udp)
        )
        return name if name.device_port < 1 << 16 else None
