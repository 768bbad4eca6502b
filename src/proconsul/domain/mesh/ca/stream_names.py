"""The name by which peers reach the servers of a datacenter (`agent/connect/uri_server.go`)."""

import re

_SERVER_NAME = re.compile(r"server\.[^.]{1,255}\.peering\.[^.]{1,255}\.consul", re.IGNORECASE)


def server_name(datacenter: str, trust_domain: str) -> str:
    """Returns the SNI of the stream, which is also the DNS name in the servers' certificate."""
    return f"server.{datacenter}.peering.{trust_domain}"


def is_server_name(name: str) -> bool:
    """Returns True if the name has the form of `server_name`, for any datacenter and trust domain."""
    return _SERVER_NAME.fullmatch(name) is not None


def mentions_server_name(client_hello: bytes) -> bool:
    """Returns True if a TLS record has such a name anywhere, which saves parsing it."""
    return _SERVER_NAME.search(client_hello.decode("latin-1")) is not None
