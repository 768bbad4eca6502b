"""The settings by which a sidecar forwards to a service on another host, optionally with TLS.

They are the keys `external_*` of the proxy's `config`, which Consul does not have.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Protocol, Self

from proconsul.domain.mesh.device_ports import UDP_SUFFIX, PortList, port_text
from proconsul.mesh.envoy.settings import Settings
from proconsul.util.address import HOST_CHARS_MAX, host_port
from proconsul.util.refusal import Refusal
lazy from proconsul.domain.catalog.types import NodeService

FURTHER_PORTS = "external_further_ports"
UDP_PORTS = "external_udp_ports"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalCredentials:
    """The name and the PEM texts for TLS connections to an external service."""

    server_name: str
    roots_pem: str = ""
    pin: str = ""
    """Either the roots are set, or this fingerprint of the only acceptable certificate."""
    chain_pem: str = ""
    key_pem: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalTarget:
    """A service that runs no agent and no proxy, such as a managed database."""

    host: str
    port: int
    declared_address: str = ""
    """For a declared device: the IP address of `host` that is within the machine's bounds."""
    further_ports: tuple[int, ...] = ()
    """They get plain TCP. All other fields but `host` concern only `port`."""
    udp_ports: tuple[int, ...] = ()
    is_udp_only: bool = False
    """True if the device takes no TCP. `port` is then the first of `udp_ports`, for the catalog."""
    uses_tls: bool = False
    server_name: str = ""
    """The name that the certificate must have. By default it equals `host`."""
    ca_file: str = ""
    """Empty for the system's CAs."""
    pin: str = ""
    """The SHA-256 fingerprint of the only acceptable certificate. It replaces all other checks."""
    cert_file: str = ""
    key_file: str = ""
    proxy_headers: bool = False
    """True if HTTP requests keep the headers that proxies have added, such as the caller's certificate."""

    @classmethod
    def at(cls, host: str, ports: PortList) -> Self:
        """Returns the target with these ports, and without options."""
        return cls(
            host=host,
            port=ports.first,
            further_ports=ports.further,
            udp_ports=ports.udp,
            is_udp_only=not ports.tcp,
        )

    @classmethod
    def from_config(cls, config: object, port: int) -> ExternalTarget | None:
        """Returns the target in a proxy's `config`, or None. Each TLS setting turns TLS on."""
        settings = Settings(config)
        host = settings.text("external_host")
        names = ("server_name", "ca_file", "pin", "cert_file", "key_file")
        tls = {name: settings.text(f"external_tls_{name}") for name in names}
        uses_tls = settings.flag("external_tls") or any(tls.values())
        if not (host or uses_tls):
            return None
        return cls(
            host=host,
            port=port,
            declared_address=settings.text("external_declared_address"),
            further_ports=_further_ports(settings, port),
            udp_ports=_udp_ports(settings),
            is_udp_only=settings.flag("external_udp_only"),
            uses_tls=uses_tls,
            proxy_headers=settings.flag("external_proxy_headers"),
            **tls,
        )

    def as_config(self) -> dict[str, Any]:
        """Returns the settings for a proxy's `config`. The port is that of the service."""
        config = {
            "external_host": self.host,
            "external_declared_address": self.declared_address,
            FURTHER_PORTS: list(PortList(self.further_ports).texts()),
            UDP_PORTS: list(PortList(self.udp_ports).texts()),
            "external_udp_only": self.is_udp_only,
            "external_tls": self.uses_tls,
            "external_tls_server_name": self.server_name,
            "external_tls_ca_file": self.ca_file,
            "external_tls_pin": self.pin,
            "external_tls_cert_file": self.cert_file,
            "external_tls_key_file": self.key_file,
            "external_proxy_headers": self.proxy_headers,
        }
        return {key: value for key, value in config.items() if value}

    @property
    def ports(self) -> PortList:
        return PortList(
            () if self.is_udp_only else (self.port, *self.further_ports), self.udp_ports
        )

    @property
    def address(self) -> str:
        return host_port((self.host, self.port))

    @property
    def checks_port(self) -> bool:
        """False for an added service with one port, which SSH's clients may call by any port."""
        return bool(self.declared_address) or len(self.ports.tcp) != 1

    @property
    def dialled_host(self) -> str:
        """Where Envoy and the checks connect. They never resolve the name of a declared device."""
        return self.declared_address or self.host

    @property
    def dialled_address(self) -> str:
        return host_port((self.dialled_host, self.port))

    @property
    def flag_value(self) -> str:
        """The host and all ports, as `-external` takes them."""
        return self.ports.at(self.host)

    @property
    def verified_name(self) -> str:
        return (self.server_name or self.host).removesuffix(".")

    @property
    def scheme(self) -> str:
        return "https" if self.uses_tls else "http"

    @property
    def authority(self) -> str:
        """The `Host` of HTTP requests. As in a browser, it has the port unless that is the scheme's."""
        default_port = ":443" if self.uses_tls else ":80"
        return host_port((self.verified_name, self.port)).removesuffix(default_port)


def _further_ports(settings: Settings, first: int) -> tuple[int, ...]:
    """Returns none if the list is invalid. A number from JSON is a float."""
    texts = (text.removesuffix(".0") for text in settings.texts(FURTHER_PORTS))
    try:
        return PortList.parse(chain([str(first)], texts)).further
    except ValueError:
        return ()


def _udp_ports(settings: Settings) -> tuple[int, ...]:
    """Returns none if the list is invalid."""
    texts = (text.removesuffix(".0") + UDP_SUFFIX for text in settings.texts(UDP_PORTS))
    try:
        return PortList.parse(texts).udp
    except ValueError:
        return ()


def device_ports(config: object, port: int) -> PortList | None:
    """Returns the ports behind a proxy with this `config` and local port, or None unless it is a device's."""
    target = ExternalTarget.from_config(config, port)
    return target.ports if target else None


class ListedProxy(Protocol):
    """An instance's `proxy`, as a struct or as the client's model."""

    @property
    def config(self) -> object: ...

    @property
    def local_service_port(self) -> int: ...


@dataclass(frozen=True, slots=True)
class ServicePorts:
    """What the catalog says about the ports that the callers of one service can name."""

    lists: tuple[PortList | None, ...]
    """One for each instance. None stands for one that is no device."""

    @classmethod
    def behind(cls, proxies: Iterable[ListedProxy]) -> ServicePorts:
        """Reads the `proxy` of each instance."""
        return cls(tuple(device_ports(row.config, row.local_service_port) for row in proxies))

    @property
    def is_udp_only(self) -> bool:
        """True if there are instances, and none takes TCP."""
        return bool(self.lists) and all(ports and not ports.tcp for ports in self.lists)

    def count(self, port: int, *, is_udp: bool = False) -> int:
        """Returns how many instances have the port."""
        return sum(port in (ports.udp if is_udp else ports.tcp) for ports in self.lists if ports)

    def is_further(self, port: int, *, is_udp: bool = False) -> bool:
        """Returns True if some instance has the port, but not as its first of TCP."""
        if is_udp:
            return self.count(port, is_udp=True) > 0
        return any(port in ports.further for ports in self.lists if ports)

    def absence(self, service: str, port: int, *, is_udp: bool = False) -> Refusal | None:
        """Returns why a call cannot name the port, unless some instance has it."""
        if self.count(port, is_udp=is_udp):
            return None
        if not self.lists:
            return Refusal(
                f"the catalog shows no instance of {service}, so its ports are not known"
            )
        if ports := next(filter(None, self.lists), None):
            if not port:
                return Refusal(f"{service} has no TCP port, but {ports}")
            return Refusal(f"{service} has no port {port_text(port, is_udp=is_udp)}, but {ports}")
        return Refusal(f"{service} is no device, so a call cannot name its port")


def device_of(sidecar: NodeService) -> str:
    """Returns HOST:PORT of the external service behind a sidecar, or "" if there is none."""
    target = ExternalTarget.from_config(sidecar.proxy.config, sidecar.proxy.local_service_port)
    return target.address if target and 0 < len(target.host) <= HOST_CHARS_MAX else ""
