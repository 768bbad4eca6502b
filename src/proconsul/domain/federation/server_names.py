"""The DNS names of servers. Their certificates contain them, and mesh gateways route by them (SNI)."""

from urllib.parse import quote

URI_PREFIX = "proconsul://agent/"
MEMBERSHIP_PROTOCOL = "proconsul/membership"
LOCAL_PROTOCOLS = ("consul/raft", "consul/raft-forwarding", "consul/rpc-gossip")
"""ALPN names of the server port that never pass a mesh gateway. Gateways and servers refuse them."""


def server_name(datacenter: str, domain: str, node: str = "") -> str:
    """Returns the name of one server in a datacenter, or without `node` the name of any server there."""
    name = f"server.{datacenter}.{domain.rstrip('.')}"
    return f"{node}.{name}" if node else name


def is_server_name(name: str, domain: str) -> bool:
    """Returns True if `name` is the name of a server in any datacenter. `domain` has no final dot."""
    label, _, rest = name.partition(".")
    datacenter, _, tail = rest.partition(".")
    return label == "server" and bool(datacenter) and tail == domain


def agent_uri(datacenter: str, node: str, *, is_server: bool) -> str:
    """Returns the URI by which a certificate of the managed CA names its agent."""
    return f"{URI_PREFIX}{datacenter}/{'server' if is_server else 'client'}/{quote(node, safe='')}"
