"""Addresses of hosts and ports, and their text form."""

import errno
import ipaddress
import re

from proconsul.util.refusal import Refusal

type Address = tuple[str, int]
"""Host and port. The host is an IP address unless stated otherwise."""
HOST_CHARS_MAX = 253
TARGET_CHARS_MAX = 16 * 1024
"""The limit for a URL or address that a client chooses."""
_NON_ASCII_BYTES_MAX = 512
_IPV4 = re.compile(r"\.".join(["(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"] * 4))


def host_port(address: Address) -> str:
    """Returns `host:port`, or `[host]:port` for an IPv6 address."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_host_port(text: str) -> Address:
    """Parses the result of `host_port`. Raises ValueError if there is no number after the last colon."""
    host, _, port = text.rpartition(":")
    return host.strip("[]"), int(port)


def parse_target(text: str) -> Address:
    """Parses a `host:port` that a user wants dialled. Raises ValueError unless the port fits 16 bits.

    The resolver would drop the higher bits, and so connect to another port.
    """
    host, port = parse_host_port(text)
    if not 0 <= port < 2**16:
        raise ValueError(f"{text} has an invalid port: give one up to 65535")
    return host, port


def is_ip(host: str) -> bool:
    """Returns True if `host` is an IP address and not a name."""
    if _IPV4.fullmatch(host):  # several times faster, and a cluster may have thousands
        return True
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Returns True for `localhost`, and for the IP addresses of the loopback interface."""
    return host == "localhost" or (is_ip(host) and ipaddress.ip_address(host).is_loopback)


def is_resolvable(host: str) -> bool:
    """Returns False for a name that DNS cannot have. Check this before an event loop gets the name.

    The loop encodes a non-ASCII name (IDNA) in one call, which takes seconds for 1,000 characters.
    """
    if len(host) > HOST_CHARS_MAX or not host.isascii():
        return False
    return all(0 < len(label) < 64 for label in host.removesuffix(".").split("."))


def excess_in_target(target: str) -> Refusal | None:
    """Returns why a URL or address is too large to be parsed, or None.

    `urlsplit` and `getaddrinfo` normalise Unicode, which takes quadratic time and holds the GIL.
    """
    if len(target) > TARGET_CHARS_MAX:
        return Refusal(
            f"{len(target)} characters are too many, at most {TARGET_CHARS_MAX} are allowed"
        )
    if len(target.encode("utf-8", "replace")) - len(target) > _NON_ASCII_BYTES_MAX:
        return Refusal("too many characters are not ASCII, write them with percent escapes")
    return None


def reachable_host(bound: str) -> str:
    """Returns the host at which this machine reaches its own socket that is bound to `bound`."""
    return {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}.get(bound, bound)


def bind_hint(error: OSError) -> str:
    """Returns the likely cause, as a question, of an agent's failure to listen at `bind_addr`."""
    if error.errno == errno.EADDRNOTAVAIL:
        return "has this machine's address changed? If `proconsul setup` has set it up, run that again."
    return "is another agent running here?"
