"""The forms of the values that a machine accepts from an invitation, a server or a snapshot.

Root writes them into configuration files, units and scripts.

Invitations and enrolments are therefore validated where they are decoded, the writers of HCL and of units
quote every value, and printing escapes control characters.

See docs/design/certificates.md.
"""

import re
from collections.abc import Mapping

from proconsul.domain.errors import DomainError
from proconsul.util.address import HOST_CHARS_MAX, Address, host_port, is_ip, parse_host_port


def is_datacenter(name: str) -> bool:
    """Returns True for a name that the setting `datacenter` may have."""
    return bool(re.fullmatch(r"[a-z0-9_-]{1,253}", name))


def is_dns_name(name: str) -> bool:
    """Returns True for one or more labels, with or without a final dot."""
    return len(name) <= HOST_CHARS_MAX and all(
        re.fullmatch(r"\w[\w-]{0,62}", label, re.ASCII)
        for label in name.removesuffix(".").split(".")
    )


def is_address(address: Address) -> bool:
    """Returns True for a port with a DNS name, or with an IP address that has no zone."""
    host, port = address
    return 0 < port < 1 << 16 and "%" not in host and (is_ip(host) or is_dns_name(host))


def is_host_port(text: str) -> bool:
    """Returns True for `host:port`. `retry_join` could run any other string as a template or provider."""
    try:
        address = parse_host_port(text)
    except ValueError:
        return False
    return is_address(address) and host_port(address) == text


def is_secret(text: str) -> bool:
    """Returns True for a token or a key that is one word of visible ASCII characters."""
    return bool(re.fullmatch(r"[!-~]{1,1024}", text))


def require_valid(source: str, fields: Mapping[str, bool]) -> None:
    """Raises `DomainError`, which names the fields that map to False, but shows no value."""
    if invalid := [name for name, is_valid in fields.items() if not is_valid]:
        raise DomainError(
            f"{source} has an invalid {' and '.join(invalid)}, and was not used. Check the settings"
            " and the gateways of the servers that made it, which may also be compromised"
        )
