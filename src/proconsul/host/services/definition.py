"""The ordinary service definition that `services add` writes, and what the command reads back from it."""

import json
import re
from collections.abc import Mapping
from copy import replace
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from proconsul.domain.enrolment.declarations import CHECK_INTERVAL
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.mesh.device_ports import with_device_port
from proconsul.domain.mesh.local_listeners import (
    ALIASES,
    HOST_NAMES,
    NAME_PORT,
    OUTBOUND_ONLY,
    declared_port,
    parse_alias,
)
from proconsul.domain.mesh.service_options import RESERVED_META
from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST, SHARED_ID
from proconsul.domain.mesh.upstream_names import UpstreamName
from proconsul.host import system as host
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.settings import Settings
from proconsul.mesh.external_definition import probe_of, proxy_of, sidecar_checks
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError

LOOPBACK = "127.0.0.1"
_TIMEOUT = "local_request_timeout_ms"

type Document = dict[str, Any]
"""The JSON of a file, or an object in it."""


@dataclass(frozen=True, slots=True)
class DeclaredUpstream:
    name: str
    datacenter: str
    """Empty for the nearest one that has the service."""
    port: int
    """The port at `address`, or 0 until one is chosen."""
    peer: str = ""
    name_port: int = 0
    """The port that the operator requests for the host names, or 0. The result is in `aliases`."""
    aliases: tuple[Address, ...] = ()
    """Further addresses at which the sidecar accepts these calls."""
    host_names: tuple[str, ...] = ()
    """The names for the hosts file, with the shortest first."""
    address: str = LOOPBACK
    """The `local_bind_address`. No flag sets it, but the operator may edit the file."""
    leaves_short_name: bool = False
    """True in a request that reserves the name `api.mesh.consul` for another service."""
    device_port: int = 0
    """The port of the called device, or 0 for the first or only one."""
    is_udp: bool = False

    @classmethod
    def parse(cls, text: str, domain: str = "consul", caller_id: str = "") -> DeclaredUpstream:
        """Parses NAME[.DATACENTER|.PEER.peer][.from.ID][.mesh.DOMAIN][/DEVICE_PORT[/udp]][:PORT].

        ID must be `caller_id`. DOMAIN is the machine's `domain`, or `consul` as in the examples. Raises
        `CommandError`.
        """
        suffix = rf"(?i)\.mesh\.(consul|{re.escape(domain.strip('.'))})\.?(?=[/:]|$)"
        plain, is_host_name = re.subn(suffix, "", text)
        plain, is_own_name = re.subn(rf"(?i)\.from\.{re.escape(caller_id)}(?=[/:]|$)", "", plain)
        is_host_name += is_own_name
        name = UpstreamName.parse(plain)
        lowest = 1 if is_host_name else 1024
        if name is None or not (name.port is None or lowest <= name.port < 1 << 16):
            raise CommandError(
                f'-upstream "{text}" must look like api, api.dc2, api.acme.peer, api.dc2.mesh.consul:80,'
                f" api.from.{caller_id or 'ID'}, device/5900, device/161/udp,"
                " or api:5000 with a port from 1024"
            )
        upstream = cls(
            name.service,
            name.datacenter,
            0,
            name.peer,
            device_port=name.device_port,
            is_udp=name.is_udp,
        )
        if is_host_name:
            return replace(upstream, name_port=name.port or 0, leaves_short_name=bool(is_own_name))
        return replace(upstream, port=name.port or 0)

    @property
    def label(self) -> str:
        return self.with_port(self.callee)

    def with_port(self, name: str) -> str:
        """Returns a name of the callee, with the port that this upstream asks for."""
        return with_device_port(name, self.device_port, is_udp=self.is_udp)

    @property
    def addresses(self) -> tuple[Address, ...]:
        """All addresses at which the sidecar takes these calls."""
        return (self.address, self.port), *self.aliases

    @property
    def callee(self) -> str:
        """The service and its place. The upstreams for all ports of a device share the host names."""
        place = f"{self.peer}.peer" if self.peer else self.datacenter
        return f"{self.name}.{place}".rstrip(".")

    def port_at(self, address: str) -> int:
        """Returns the service's own port if an alias with this IP address has it, or else `port`."""
        ports = (port for alias, port in self.aliases if alias == address and port != self.port)
        return next(ports, self.port)

    def document(self) -> Document:
        """Returns the entry of `proxy.upstreams`."""
        config = {HOST_NAMES: list(self.host_names), ALIASES: list(map(host_port, self.aliases))}
        return _without_empty(
            destination_name=self.name,
            local_bind_port=self.port,
            datacenter=self.datacenter,
            destination_peer=self.peer,
            device_port=self.device_port,
            device_udp=self.is_udp,
            config=_without_empty(**config),
        )


@dataclass(frozen=True, slots=True)
class Definition:
    name: str
    id: str
    """Names the instance, its files and its unit on this machine. By default it equals `name`."""
    port: int
    """0 for a program that only calls."""
    check_path: str
    """Empty for a TCP check."""
    upstreams: tuple[DeclaredUpstream, ...]
    sidecar_port: int = 0
    token: str = field(default="", repr=False)
    address: str = LOOPBACK
    """Where the sidecar and the check reach the application."""
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = field(default_factory=dict)
    """It has no key of `RESERVED_META`."""
    sidecar_address: str = ""
    """The only address at which the sidecar accepts calls, if the operator has put one into the file."""
    external: ExternalTarget | None = None
    """Set for a service on another host. It has the same `address` and `port`."""
    timeout_ms: int = 0
    """The time for a whole HTTP response of the application, or 0 for no limit."""
    name_port: int = 0
    """The port that new callers give to the service's host name, or 0 if the instance declares none."""
    query_addresses: tuple[Address, ...] = field(default=(), compare=False)
    """Where the sidecar listens for the prepared queries that the operator has put into the file."""
    check_interval: str = CHECK_INTERVAL
    """A duration, or "" if the application has no check."""
    shared_envoy: str = ""
    """The digest of the secret of the shared Envoy, or "" if the instance has a sidecar of its own."""

    @property
    def envoy_id(self) -> str:
        """Names the unit, the token file and the admin socket of the Envoy that serves this instance."""
        return SHARED_ID if self.shared_envoy else self.id

    @property
    def arguments(self) -> str:
        """The arguments by which `services add` finds this instance."""
        return self.name if self.id == self.name else f"{self.name} -id {self.id}"

    @property
    def endpoint(self) -> str:
        """The application's address and port."""
        return host_port((self.address, self.port))

    @property
    def ports(self) -> tuple[int, ...]:
        """All TCP ports to which the sidecar leads. Only a device has more than one."""
        if self.external:
            return self.external.ports.tcp
        return (self.port,) if self.port else ()

    @property
    def upstream_addresses(self) -> list[Address]:
        """All addresses at which the sidecar takes calls to its upstreams."""
        of_services = (address for row in self.upstreams for address in row.addresses)
        return [*of_services, *self.query_addresses]

    @property
    def is_udp_only(self) -> bool:
        """True for a device that has no TCP port."""
        return self.external is not None and self.external.is_udp_only

    @property
    def is_checked(self) -> bool:
        """False if the check is turned off, or has no TCP port to connect to."""
        return bool(self.check_interval) and not self.is_udp_only

    @property
    def markers(self) -> dict[str, str]:
        """The metadata that both the instance and its sidecar must have."""
        return MANAGED_BY | ({} if self.port else {OUTBOUND_ONLY: "true"})

    def document(self) -> Document:
        """Returns the content of the file, without the operator's edits."""
        declared = {NAME_PORT: str(self.name_port)} if self.name_port else {}
        service = _without_empty(
            name=self.name,
            id=self.id if self.id != self.name else "",
            port=self.port,
            token=self.token,
            tags=list(self.tags),
            meta={**self.meta, **self.markers, **declared},
            check=self._check() if self.port and self.is_checked else None,
            connect={"sidecar_service": self._sidecar()},
        )
        return {"service": service}

    def _check(self) -> Document:
        if self.external:
            return {**probe_of(self.external, self.check_path), "interval": self.check_interval}
        if self.check_path:
            return {
                "http": f"http://{self.endpoint}{self.check_path}",
                "interval": self.check_interval,
            }
        return {"tcp": self.endpoint, "interval": self.check_interval}

    def _sidecar(self) -> Document:
        proxy: Document = {"upstreams": [upstream.document() for upstream in self.upstreams]}
        sidecar: Document = {"port": self.sidecar_port, "proxy": proxy}
        if self.external or self.address != LOOPBACK:
            proxy |= (
                proxy_of(self.external)
                if self.external
                else {"local_service_address": self.address}
            )
            listener = (self.sidecar_address or LOOPBACK, self.sidecar_port)
            sidecar["checks"] = sidecar_checks(self.id, listener)
        if self.timeout_ms:
            proxy.setdefault("config", {})[_TIMEOUT] = self.timeout_ms
        if self.shared_envoy:
            proxy.setdefault("config", {})[SECRET_DIGEST] = self.shared_envoy
        return sidecar


def _without_empty(**fields: object) -> Document:
    return {key: value for key, value in fields.items() if value}


def encode(document: Document) -> str:
    """Returns the text of a file."""
    return json.dumps(document, indent=2) + "\n"


def path_of(folder: Path, service_id: str) -> Path:
    """Returns the file of an instance in the configuration directory."""
    return folder / f"service-{service_id}.json"


def parse(text: str) -> Definition | None:
    """Returns the settings that have flags, or None unless `services add` has written the text."""
    try:
        service = json.loads(text)["service"]
        sidecar = service["connect"]["sidecar_service"]
        proxy = sidecar.get("proxy", {})
        bound = [entry for entry in proxy.get("upstreams", ()) if entry.get("local_bind_port")]
        queries = [entry for entry in bound if entry.get("destination_type") == "prepared_query"]
        upstreams = (_parse_upstream(entry) for entry in bound if entry not in queries)
        port = int(service.get("port", 0))
        external = ExternalTarget.from_config(proxy.get("config"), port)
        is_unchecked = port and not service.get("check")
        interval = str(service.get("check", {}).get("interval", CHECK_INTERVAL))
        found = Definition(
            name=service["name"],
            id=service.get("id", service["name"]),
            port=port,
            check_path=re.sub(r"^\w+://[^/]*", "", service.get("check", {}).get("http", "")),
            upstreams=tuple(upstreams),
            sidecar_port=int(sidecar["port"]),
            token=service.get("token", ""),
            external=external,
            timeout_ms=Settings(proxy.get("config")).number(_TIMEOUT) or 0,
            address=external.host if external else proxy.get("local_service_address", LOOPBACK),
            tags=tuple(service.get("tags") or ()),
            meta={key: value for key, value in service["meta"].items() if key not in RESERVED_META},
            sidecar_address=sidecar.get("address") or service.get("address", ""),
            name_port=declared_port(service["meta"]),
            query_addresses=tuple((row.address, row.port) for row in map(_parse_upstream, queries)),
            check_interval="" if is_unchecked else interval,
            shared_envoy=Settings(proxy.get("config")).text(SECRET_DIGEST),
        )
        return found if MANAGED_BY.items() <= service["meta"].items() else None
    except ValueError, LookupError, TypeError, AttributeError:
        return None


def _parse_upstream(entry: Document) -> DeclaredUpstream:
    config = entry.get("config") or {}
    return DeclaredUpstream(
        name=entry["destination_name"],
        datacenter=entry.get("datacenter", ""),
        port=int(entry["local_bind_port"]),
        peer=entry.get("destination_peer", ""),
        device_port=int(entry.get("device_port", 0)),
        is_udp=bool(entry.get("device_udp")),
        aliases=tuple(filter(None, map(parse_alias, config.get(ALIASES, ())))),
        host_names=tuple(sorted(config.get(HOST_NAMES, ()), key=len)),
        address=entry.get("local_bind_address") or LOOPBACK,
    )


def read(path: Path) -> Definition | None:
    """Returns None unless the file exists, and `services add` has written it."""
    return parse(host.read(path))


def read_all(folder: Path) -> list[Definition]:
    """Returns the services that were added to a machine."""
    return [row for path in sorted(folder.glob(path_of(folder, "*").name)) if (row := read(path))]
