"""Converts Python's attribute names to Go's field names.

Every struct for the network has Python's names and passes `rename=go_name` to msgspec. Its names on the wire
then follow from a rule, with exceptions only where Go's own names are irregular.
"""

from functools import cache

_INITIALISMS = frozenset(
    {
        "acl", "api", "ca", "dns", "grpc", "http", "https", "id", "ip", "ids", "kv", "lan", "rpc",
        "rtt", "sni", "tcp", "tls", "ttl", "udp", "ui", "uri", "url", "wan", "pem", "cas", "asn",
    }
)  # fmt: skip
_PLURAL = {"ids": "IDs"}


@cache
def go_name(name: str) -> str:
    """Converts `service_id` to `ServiceID`, and `from_` to `From`.

    The trailing underscore keeps a field from having the name of a Python keyword.
    """
    return "".join(
        _PLURAL.get(part) or (part.upper() if part in _INITIALISMS else part[:1].upper() + part[1:])
        for part in name.rstrip("_").split("_")
    )  # fmt: skip
