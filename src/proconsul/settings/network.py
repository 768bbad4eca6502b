"""The addresses and ports of an agent. `config.addresses` resolves them."""

from collections.abc import Mapping
from typing import Annotated

from msgspec import Struct

from proconsul.settings.declare import Block, Setting, SettingGroup
from proconsul.settings.rules import InvalidValueError
from proconsul.util.address import Address
from proconsul.util.defaults import GRPC_PORT, HTTP_PORT

type ListenAddress = Address | str
"""An address to listen on. A string is the path of a Unix socket."""


def _port(key: str, port: int) -> int:
    if port > 65535:
        remedy = "Give a port between 1 and 65535, or -1 to disable it"
        raise InvalidValueError(f"{key}: invalid port: {port}", remedy)
    return port if port > 0 else -1


class Ports(SettingGroup, frozen=True):
    """The port of each listener. -1 means disabled."""

    block = Block("ports.{}", debug="{}Port", rule=_port)

    http: int = HTTP_PORT
    """The HTTP API and the console."""
    https: int = -1
    """The HTTP API and the console with TLS. It needs a certificate, and is usually 8501."""
    grpc: Annotated[int, Setting(dev=GRPC_PORT)] = -1
    """xDS for Envoy, and on servers the API of consul-dataplane, usually 8502. It has no TLS, except in
    [files for Consul before 1.14](../how-to/certificates.md#secure-the-https-and-grpc-ports)."""
    grpc_tls: int = -1
    """gRPC with TLS. It needs a certificate, except for cluster peers, which servers accept on 8503 unless
    this is set. Default: 8503 on a server with a certificate and without `grpc`, otherwise closed."""
    dns: int = 8600
    """DNS, over UDP and TCP."""
    server: int = 8300
    """RPC and Raft, on servers."""
    serf_lan: Annotated[int, Setting(debug="SerfPortLAN")] = 8301
    """Gossip within the datacenter."""
    serf_wan: Annotated[int, Setting(debug="SerfPortWAN")] = 8302
    """Gossip among the servers of all datacenters."""
    sidecar_min_port: Annotated[int, Setting(debug="Connect{}")] = 21000
    """The first port for sidecars that name none. 0 for both ends turns the assignment off."""
    sidecar_max_port: Annotated[int, Setting(debug="Connect{}")] = 21255
    """The last port for sidecars."""
    expose_min_port: Annotated[int, Setting(debug="{}")] = 21500
    """The first port for checks that a sidecar exposes."""
    expose_max_port: Annotated[int, Setting(debug="{}")] = 21755
    """The last port for exposed checks."""

    @property
    def sidecar_range(self) -> tuple[int, int]:
        return self.sidecar_min_port, self.sidecar_max_port

    @property
    def expose_range(self) -> tuple[int, int]:
        return self.expose_min_port, self.expose_max_port


class AddressTemplates(SettingGroup, frozen=True):
    """The addresses as they are written."""

    # Topic: Network
    bind_addr: Annotated[str, Setting(dev="127.0.0.1")] = "0.0.0.0"
    """The address on which gossip and the server port listen."""
    client_addr: str = "127.0.0.1"
    """The addresses on which HTTP, HTTPS, gRPC and DNS listen, separated by spaces."""
    advertise_addr: str = ""
    """The address at which the other agents of the datacenter reach this one. Default: the bind address, or
    the only private address."""
    advertise_addr_ipv4: str = ""
    """The node's tagged address `lan_ipv4`, for machines with both IP versions."""
    advertise_addr_ipv6: str = ""
    """The node's tagged address `lan_ipv6`."""
    advertise_addr_wan: str = ""
    """The address at which other datacenters reach this node. Default: the advertised address."""
    advertise_addr_wan_ipv4: str = ""
    """The node's tagged address `wan_ipv4`."""
    advertise_addr_wan_ipv6: str = ""
    """The node's tagged address `wan_ipv6`."""
    tagged_addresses: Mapping[str, str] = {}
    """Further addresses of the node in the catalog, by tag."""
    serf_lan: str = ""
    """The address on which LAN gossip listens. Default: the bind address."""
    serf_wan: str = ""
    """The address on which WAN gossip listens. Default: the bind address."""


class ListenerTemplates(SettingGroup, frozen=True):
    block = Block("addresses.{}")

    dns: str = ""
    """The addresses of DNS."""
    http: str = ""
    """The addresses of the HTTP API."""
    https: str = ""
    """The addresses of the HTTPS API."""
    grpc: str = ""
    """The addresses of gRPC, for Envoy."""
    grpc_tls: str = ""
    """The addresses of gRPC with TLS."""


class Addresses(Struct, frozen=True):
    """Resolved IP addresses to listen on, and for others. All are derived from bind, client and advertise."""

    bind: str = ""
    advertise: str = ""
    """The LAN address that others use."""
    advertise_wan: str = ""
    client: tuple[str, ...] = ()
    dns: tuple[Address, ...] = ()
    http: tuple[ListenAddress, ...] = ()
    https: tuple[ListenAddress, ...] = ()
    grpc: tuple[ListenAddress, ...] = ()
    grpc_tls: tuple[ListenAddress, ...] = ()
    peering: tuple[Address, ...] = ()
    """Where a server listens for cluster peers only, from its first peering token on."""
    rpc_bind: Address = ("", 0)
    rpc_advertise: Address = ("", 0)
    serf_lan_bind: Address = ("", 0)
    serf_lan_advertise: Address = ("", 0)
    serf_wan_bind: Address | None = None
    """None if `ports.serf_wan` is disabled."""
    serf_wan_advertise: Address | None = None
    tagged: Mapping[str, str] = {}
    """The node's TaggedAddresses: lan, lan_ipv4, wan, wan_ipv4, ..."""


class LocalityKeys(SettingGroup, frozen=True):
    block = Block("locality.{}")

    region: str = ""
    """The region in which the node runs."""
    zone: str = ""
    """The zone within that region."""
