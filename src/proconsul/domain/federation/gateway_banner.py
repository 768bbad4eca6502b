"""The banner of a mesh gateway: one line that its Envoy sends itself to a ClientHello with a reserved name.

Other gateways route that name like a server's. The banner therefore passes a firewall that lets only
gateways through, and arrives even if no server runs. It is not authenticated, so it contains no names or
addresses, and only diagnoses and relays depend on it. Consul's gateways close the connection instead.
"""

from enum import StrEnum
lazy import hashlib

BANNER_NODE = "proconsul-gateway-banner"
"""Takes the place of the node in `<node>.server.<datacenter>.<domain>`."""
BANNER_PREFIX = "gateway "
RELAY_PREFIX = "relay "
BANNER_PATTERN = (BANNER_PREFIX, "r", "e", "d", "\n")
"""The longest common subsequence of all `Banner`s, as lines or as headers. A new banner must contain it, too.

Envoy's checks search for such parts in order, and have no alternatives. They must accept every banner,
because a gateway goes on routing when its token fails."""
ROUTE_NODE = f"route.{BANNER_NODE}"
"""With relays, a gateway routes it like a server's name. A relay answers it with `RELAY_PREFIX` and its
datacenter, so the caller learns the route that Envoy has chosen. Either text may come as the `Server` header
of an HTTP response."""
ONWARD_PROTOCOL = "proconsul-onward"
"""With this ALPN name, a relay that may choose a second relay passes `ROUTE_NODE` on to its own next hop."""
ADMITTED = "caller admitted"
PADDED_PROTOCOL = "proconsul-padded"
"""With this ALPN name, a gateway pads its banner before the end of the line. Only diagnoses ask for it."""
PADDING_BYTES = 1500
"""It fills a whole packet of Ethernet, so a padded message does not pass a link that drops those."""


class GatewayAdmission(StrEnum):
    """Server names to which a gateway responds with `ADMITTED`, if it takes the caller for one of these."""

    ANYBODY = f"anybody.{BANNER_NODE}"
    PROXIES = f"proxies.{BANNER_NODE}"
    SERVERS = f"servers.{BANNER_NODE}"


class Banner(StrEnum):
    """What the gateway's agent last knew about it. The values are sent as they are."""

    READY = "gateway ready\n"
    SERVERS_NOT_EXPOSED = "gateway servers-not-exposed\n"
    TOKEN_LACKS_READ = "gateway token-lacks-read\n"
    TOKEN_REFUSED = "gateway token-refused\n"
    TUNNELS_UNSUPPORTED = "gateway tunnels-unsupported\n"
    TUNNELS_UNCERTIFIED = "gateway tunnels-uncertified\n"


def banner_node_at(host: str, port: int) -> str:
    """Like `BANNER_NODE`, but other gateways route it only to the gateway with this WAN address."""
    label = hashlib.blake2b(f"{host.lower()}:{port}".encode(), digest_size=8).hexdigest()
    return f"{label}.{BANNER_NODE}"


def client_hello(name: str, *, is_padded: bool = False, protocol: str = "") -> bytes:
    """Returns the smallest ClientHello that asks for a name (RFC 5246, 7.4.1.2; RFC 6066, 3).

    It has no random bytes, because it is a part of Envoy's configuration, and no handshake follows.
    With `is_padded`, it is large (RFC 7685), and asks for a large banner. Otherwise it offers
    `protocol` by ALPN, if that is set.
    """

    def vector(length_bytes: int, data: bytes) -> bytes:
        return len(data).to_bytes(length_bytes) + data

    extensions = b"\0\0" + vector(2, vector(2, b"\0" + vector(2, name.encode())))
    if offered := PADDED_PROTOCOL if is_padded else protocol:
        extensions += b"\0\x10" + vector(2, vector(2, vector(1, offered.encode())))
    if is_padded:
        extensions += b"\0\x15" + vector(2, bytes(PADDING_BYTES))
    session = vector(1, b"")
    suites = vector(2, b"\xc0\x2b")
    compression = vector(1, b"\0")
    body = b"\3\3" + bytes(32) + session + suites + compression + vector(2, extensions)
    return b"\x16\3\1" + vector(2, b"\1" + vector(3, body))
