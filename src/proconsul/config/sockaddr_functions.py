"""The functions of address templates, as in github.com/hashicorp/go-sockaddr.

`{{ GetPrivateInterfaces | include "network" "10.0.0.0/8" | attr "address" }}` filters and sorts the machine's
interfaces and returns text. Each item in a list is one address.
"""

import ipaddress
import re
import socket
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from proconsul.config import sockaddr
from proconsul.config.sockaddr import Interface
from proconsul.config.sockaddr_template import Function, render, shown
from proconsul.runtime import portable

type Interfaces = list[Interface]
type _Test = Callable[[Interface], bool]

_RFCS: dict[str, str] = {
    "919": "255.255.255.255/32",
    "1112": "224.0.0.0/4",
    "1122": "0.0.0.0/8 127.0.0.0/8",
    "1918": "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16",
    "2544": "198.18.0.0/15",
    "2765": "::ffff:0:0/96",
    "2928": "2001::/16",
    "3056": "2002::/16",
    "3068": "192.88.99.0/24 2002:c058:6301::/120",
    "3171": "224.0.0.0/4",
    "3330": "0.0.0.0/8 10.0.0.0/8 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 192.0.2.0/24"
    " 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 224.0.0.0/4 240.0.0.0/4",
    "3849": "2001:db8::/32",
    "3927": "169.254.0.0/16",
    "4038": "::ffff:0:0/96",
    "4193": "fc00::/7",
    "4291": "::/96 ::ffff:0:0/96 fe80::/10 fec0::/10 ff00::/8",
    "4380": "2001::/32",
    "4773": "2001::/23",
    "4843": "2001:10::/28",
    "5180": "2001:200::/48",
    "5735": "192.0.2.0/24 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24",
    "5737": "192.0.2.0/24 198.51.100.0/24 203.0.113.0/24",
    "6052": "64:ff9b::/96",
    "6333": "192.0.0.0/29",
    "6598": "100.64.0.0/10",
    "6666": "100::/64",
    "6890": "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24"
    " 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24"
    " 240.0.0.0/4 ::/127 64:ff9b::/96 ::ffff:0:0/96 100::/64 2001::/16 2002::/16 fc00::/7 fe80::/10",
    "7335": "192.0.0.0/29",
}
"""Networks by the number of the RFC that defines them, as in go-sockaddr."""
_PRIVATE = "6890"
_NOT_FORWARDABLE = (
    "0.0.0.0/8 127.0.0.0/8 169.254.0.0/16 192.0.0.0/24 192.0.2.0/24 198.51.100.0/24 203.0.113.0/24"
    " 240.0.0.0/4 ::/127 ::ffff:0:0/96 2001:db8::/32 2001:10::/28 fe80::/10"
)

_INTERFACE_FLAGS: dict[str, _Test] = {
    "broadcast": lambda i: bool(i.flags & sockaddr.IFF_BROADCAST),
    "down": lambda i: not i.up,
    "loopback": lambda i: bool(i.flags & sockaddr.IFF_LOOPBACK),
    "multicast": lambda i: bool(i.flags & sockaddr.IFF_MULTICAST),
    "point-to-point": lambda i: bool(i.flags & sockaddr.IFF_POINTTOPOINT),
    "up": lambda i: i.up,
}
_ADDRESS_FLAGS: dict[str, _Test] = {
    "forwardable": lambda i: not _within(_NOT_FORWARDABLE, i),
    "global unicast": lambda i: not (
        i.address.is_multicast or i.address.is_loopback or i.address.is_link_local
        or i.address.is_unspecified
    ),
    "interface-local multicast": lambda i: _within("ff01::/16", i),
    "link-local multicast": lambda i: _within("ff02::/16 224.0.0.0/24", i),
    "link-local unicast": lambda i: i.address.is_link_local,
    "loopback": lambda i: i.address.is_loopback,
    "multicast": lambda i: i.address.is_multicast,
    "unspecified": lambda i: i.address.is_unspecified,
}  # fmt: skip
_TYPES = {"ip": (4, 6), "ipv4": (4,), "ipv6": (6,), "unix": ()}


def _within(networks: str, interface: Interface) -> bool:
    """Returns True if the address is in one of the networks, which are separated by spaces."""
    return any(
        network.version == interface.address.version and interface.address in network
        for network in map(partial(ipaddress.ip_network, strict=False), networks.split())
    )


def _known(table: dict[str, Any], name: str, what: str) -> Any:
    if name not in table:
        raise ValueError(f"unknown {what} {name!r}; there are {', '.join(table)}")
    return table[name]


def _test(selector: str, parameter: str) -> _Test:
    """Returns the test for `include`. Alternatives are separated by `|`."""
    names = parameter.lower().split("|")
    match selector.lower():
        case "address":
            return lambda i: bool(re.search(parameter, str(_network(i))))
        case "name":
            return lambda i: bool(re.search(parameter, i.name))
        case "flag" | "flags":
            return _flags(names)
        case "network":
            return partial(_within, " ".join(names))
        case "rfc" | "rfcs":
            return partial(_within, " ".join(_known(_RFCS, name, "RFC") for name in names))
        case "size":
            return lambda i: i.mask_bits == int(parameter)
        case "type":
            versions = [version for name in names for version in _known(_TYPES, name, "type")]
            return lambda i: i.address.version in versions
        case "port":
            return lambda _: bool(re.search(parameter, "0"))
        case _:
            raise ValueError(
                f"invalid selector {selector!r}; there are address, flags, name, network, port, rfc,"
                " size, type"
            )


def _flags(names: list[str]) -> _Test:
    """Tests for all given flags of the interface, or for any of the address. go-sockaddr mixes both."""
    for name in names:
        _known(_INTERFACE_FLAGS | _ADDRESS_FLAGS, name, "flag")
    wanted = [_INTERFACE_FLAGS[name] for name in names if name in _INTERFACE_FLAGS]
    enough = [_ADDRESS_FLAGS[name] for name in names if name in _ADDRESS_FLAGS]
    return lambda i: (
        (bool(wanted) and all(test(i) for test in wanted)) or any(test(i) for test in enough)
    )


def include(selector: str, parameter: str, interfaces: Interfaces) -> Interfaces:
    """Returns the interfaces that match."""
    return list(filter(_test(selector, parameter), interfaces))


def exclude(selector: str, parameter: str, interfaces: Interfaces) -> Interfaces:
    """Returns the interfaces that do not match."""
    test = _test(selector, parameter)
    return [interface for interface in interfaces if not test(interface)]


_ORDERS: dict[str, Callable[[Interface], Any]] = {
    "address": lambda i: (i.address.version, int(i.address)),
    "default": lambda i: not i.has_default_route,
    "name": lambda i: i.name,
    "port": lambda _: 0,
    "private": lambda i: not _within(_RFCS[_PRIVATE], i),
    "size": lambda i: i.mask_bits,
    "type": lambda i: i.address.version,
}


def sort(clauses: str, interfaces: Interfaces) -> Interfaces:
    """Sorts by several criteria, the most important first. `-` reverses a criterion."""
    found = list(interfaces)
    for clause in reversed(clauses.lower().split(",")):
        name = clause.strip()
        key = _known(_ORDERS, name.lstrip("+-"), "order")
        found.sort(key=key, reverse=name.startswith("-"))
    return found


def unique(attribute: str, interfaces: Interfaces) -> Interfaces:
    """Returns the first interface of each run with the same `address` or `name`."""
    return [
        interface
        for before, interface in zip([None, *interfaces], interfaces, strict=False)
        if before is None or attr(attribute, before) != attr(attribute, interface)
    ]


class TooFewInterfacesError(ValueError):
    """A template skips more addresses than this machine has at present."""


def _offset(offset: int | str, interfaces: Interfaces) -> Interfaces:
    if abs(int(offset)) > len(interfaces):
        raise TooFewInterfacesError(
            f"offset {offset} exceeds the number of interfaces ({len(interfaces)})"
        )
    return interfaces[int(offset) :]


def _network(interface: Interface) -> ipaddress.IPv4Interface | ipaddress.IPv6Interface:
    return ipaddress.ip_interface((interface.address, interface.mask_bits))


def _usable(interface: Interface, end: int) -> str:
    """Returns the first (0) or last (-1) address for a host. In IPv4, the ends of a network are reserved."""
    network = _network(interface).network
    inner = network.version == 4 and network.num_addresses > 2
    return str(network[(1 if end == 0 else -2) if inner else end])


def _text(interface: Interface) -> str:
    whole = interface.mask_bits == interface.address.max_prefixlen
    return str(interface.address if whole else _network(interface))


_FLAG_NAMES = {
    sockaddr.IFF_UP: "up", sockaddr.IFF_BROADCAST: "broadcast", sockaddr.IFF_LOOPBACK: "loopback",
    sockaddr.IFF_POINTTOPOINT: "pointtopoint", sockaddr.IFF_MULTICAST: "multicast",
}  # fmt: skip
_ATTRIBUTES: dict[str, Callable[[Interface], str]] = {
    "address": lambda i: str(i.address),
    "binary": lambda i: f"{int(i.address):0{i.address.max_prefixlen}b}",
    "broadcast": lambda i: str(_network(i).network.broadcast_address),
    "first_usable": lambda i: _usable(i, 0),
    "flags": lambda i: "|".join(name for flag, name in _FLAG_NAMES.items() if i.flags & flag),
    "hex": lambda i: i.address.packed.hex(),
    "host": lambda i: str(i.address),
    "last_usable": lambda i: _usable(i, -1),
    "mask_bits": lambda i: str(i.mask_bits),
    "name": lambda i: i.name,
    "netmask": lambda i: str(_network(i).netmask),
    "network": lambda i: str(_network(i).network.network_address),
    "octets": lambda i: " ".join(map(str, i.address.packed)),
    "port": lambda _: "0",
    "size": lambda i: str(_network(i).network.num_addresses),
    "string": _text,
    "type": lambda i: f"IPv{i.address.version}",
    "uint128": lambda i: str(int(i.address)),
    "uint32": lambda i: str(int(i.address)),
}


def attr(name: str, interfaces: Interfaces | Interface) -> str:
    """Returns an attribute of an interface, or of the first one in a list; "" for an empty list."""
    found = interfaces if isinstance(interfaces, Interface) else next(iter(interfaces), None)
    attribute: Callable[[Interface], str] = _known(_ATTRIBUTES, name.lower(), "attribute")
    return attribute(found) if found is not None else ""


def join(name: str, separator: str, interfaces: Interfaces) -> str:
    """Returns an attribute of all interfaces, joined by `separator`."""
    return separator.join(attr(name, interface) for interface in interfaces)


def _math(operation: str, value: str, interfaces: Interfaces) -> Interfaces:
    return [_moved(operation.lower(), value, interface) for interface in interfaces]


def _moved(operation: str, value: str, interface: Interface) -> Interface:
    address = interface.address
    network = _network(interface).network
    kind = type(address)
    number = int(value)
    if operation == "mask":
        bits = min(number, interface.mask_bits)
        masked = ipaddress.ip_network((address, number), strict=False).network_address
        return interface._replace(address=masked, mask_bits=bits)
    if operation not in ("address", "network") or value[:1] not in ("+", "-"):
        raise ValueError('math takes "address" or "network" with a signed number, or "mask"')
    if operation == "address":
        return interface._replace(address=kind((int(address) + number) % 2**address.max_prefixlen))
    return interface._replace(address=network[number % network.num_addresses])


def _usual(private: bool, interfaces: Interfaces) -> Interfaces:
    """Returns private or public addresses that others can reach. Those of the default route are first."""
    reachable = include("flags", "forwardable", include("flags", "up", interfaces))
    chosen = (include if private else exclude)("rfc", _PRIVATE, reachable)
    return sort("default,type,size", chosen)


def _formatted(pattern: str, *values: Any) -> str:
    """Formats like Go's `printf`, with the verbs that addresses and ports need."""
    parts = re.split(r"%([sdvq%])", pattern)
    rest = iter(values)
    for at, verb in enumerate(parts[1::2]):
        if verb != "%":
            text = shown(next(rest, "%!(MISSING)"))
            parts[2 * at + 1] = f'"{text}"' if verb == "q" else text
    return "".join(parts)


def _functions(table: Callable[[], Interfaces]) -> dict[str, Function]:
    def named(pattern: str) -> Interfaces:
        return sort("type,size", include("name", pattern, table()))

    def reachable(interfaces: Interfaces) -> Interfaces:
        # go-sockaddr returns nothing for an interface like "lo"
        return include("flags", "forwardable", interfaces) or interfaces

    def everywhere(private: bool) -> str:
        chosen = (include if private else exclude)("rfc", _PRIVATE, table())
        return join("address", " ", sort("type,size", include("flags", "forwardable", chosen)))

    return {
        "GetAllInterfaces": (0, table),
        "GetDefaultInterfaces": (0, lambda: [i for i in table() if i.has_default_route]),
        "GetPrivateInterfaces": (0, lambda: _usual(True, table())),
        "GetPublicInterfaces": (0, lambda: _usual(False, table())),
        "GetPrivateIP": (0, lambda: attr("address", _usual(True, table()))),
        "GetPublicIP": (0, lambda: attr("address", _usual(False, table()))),
        "GetPrivateIPs": (0, lambda: everywhere(True)),
        "GetPublicIPs": (0, lambda: everywhere(False)),
        "GetInterfaceIP": (1, lambda name: attr("address", reachable(named(name)))),
        "GetInterfaceIPs": (1, lambda name: join("address", " ", named(name))),
        "include": (3, include),
        "exclude": (3, exclude),
        "sort": (2, sort),
        "unique": (2, unique),
        "limit": (2, lambda count, interfaces: interfaces[: int(count)]),
        "offset": (2, _offset),
        "math": (3, _math),
        "attr": (2, attr),
        "join": (3, join),
        "eq": (2, lambda one, other: one == other),
        "ne": (2, lambda one, other: one != other),
        "not": (1, lambda value: not value),
        "len": (1, len),
        "index": (2, lambda items, position: items[position]),
        "and": (-1, lambda *values: next((v for v in values if not v), values[-1])),
        "or": (-1, lambda *values: next((v for v in values if v), values[-1])),
        "print": (-1, lambda *values: "".join(map(shown, values))),
        "printf": (-1, _formatted),
    }  # fmt: skip


def _field(value: Any, name: str) -> Any:
    """Returns a field of Go's `net.Interface`."""
    if isinstance(value, Interface):
        match name:
            case "Name":
                return value.name
            case "Index":
                return socket.if_nametoindex(value.name)
            case "MTU":
                return portable.interface_mtu(value.name)
            case _:
                pass
    raise ValueError(f"there is no .{name}; interfaces have .Name, .Index and .MTU")


def expand(text: str, list_interfaces: Callable[[], Interfaces] = sockaddr.interfaces) -> str:
    """Replaces the templates in `text`. Raises ValueError for invalid templates, and OSError."""
    if "{{" not in text:
        return text
    table = cache(list_interfaces)
    try:
        return render(text, table(), _functions(table), _field)
    except (
        TypeError,
        AttributeError,
        IndexError,
        re.error,
    ) as error:  # for example, text instead of interfaces
        raise ValueError(f"a function got an argument of the wrong type: {error}") from None
