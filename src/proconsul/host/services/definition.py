"""The ordinary service definition that `services add` writes. That file is the command's only state."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from proconsul.client import models
from proconsul.domain.diagnosis.causes.machine import APPLICATION_EXPOSED
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.mesh.upstream_names import UpstreamName
from proconsul.host import system as host
from proconsul.runtime.listeners import listeners
from proconsul.util.command_errors import CommandError

LOOPBACK = "127.0.0.1"
UPSTREAM_PORTS = range(20000, 21000)
CHECK_INTERVAL = "5s"


@dataclass(frozen=True, slots=True)
class DeclaredUpstream:
    name: str
    datacenter: str
    """Empty for the nearest one that has the service."""
    port: int
    """0 until one is chosen."""
    peer: str = ""

    @classmethod
    def parse(cls, text: str) -> DeclaredUpstream:
        """Parses NAME[.DATACENTER|.PEER.peer][:PORT]. Raises `CommandError`."""
        name = UpstreamName.parse(text)
        if name is None or not (name.port is None or 1024 <= name.port < 1 << 16):
            raise CommandError(
                f'-upstream "{text}" must look like api, api.dc2, api.acme.peer or api:5000,'
                " with a port from 1024"
            )
        return cls(name.service, name.datacenter, name.port or 0, name.peer)

    @property
    def label(self) -> str:
        place = f"{self.peer}.peer" if self.peer else self.datacenter
        return f"{self.name}.{place}".rstrip(".")


@dataclass(frozen=True, slots=True)
class Definition:
    name: str
    id: str
    """Names the instance, its files and its unit on this machine. By default it equals `name`."""
    port: int
    check_path: str
    """Empty for a TCP check."""
    upstreams: tuple[DeclaredUpstream, ...]
    sidecar_port: int = 0
    token: str = field(default="", repr=False)

    @property
    def arguments(self) -> str:
        """The arguments by which `services add` finds this instance."""
        return self.name if self.id == self.name else f"{self.name} -id {self.id}"

    def encode(self) -> str:
        """Returns the content of the file."""
        address = f"{LOOPBACK}:{self.port}"
        probe = (
            {"http": f"http://{address}{self.check_path}"} if self.check_path else {"tcp": address}
        )
        upstreams = [
            {"destination_name": row.name, "local_bind_port": row.port}
            | ({"datacenter": row.datacenter} if row.datacenter else {})
            | ({"destination_peer": row.peer} if row.peer else {})
            for row in self.upstreams
        ]
        service = {
            "name": self.name,
            **({"id": self.id} if self.id != self.name else {}),
            "port": self.port,
            "token": self.token,
            "meta": MANAGED_BY,
            "check": {**probe, "interval": CHECK_INTERVAL},
            "connect": {
                "sidecar_service": {"port": self.sidecar_port, "proxy": {"upstreams": upstreams}}
            },
        }
        return json.dumps({"service": service}, indent=2) + "\n"

    def with_ports(
        self, old: Definition | None, taken: set[int], sidecar_ports: range
    ) -> Definition:
        """Chooses the missing ports, and keeps those of `old`. `taken` has the ports of other services.

        Raises `CommandError` if a port is in use.
        """
        kept = {row.label: row.port for row in old.upstreams} if old else {}
        upstreams = [
            replace(row, port=row.port or kept.get(row.label, 0)) for row in self.upstreams
        ]
        sidecar_port = old.sidecar_port if old else 0
        taken = taken | {self.port, sidecar_port}
        for row in (row for row in upstreams if row.port):
            if row.port in taken or (row.port not in kept.values() and listeners(row.port)):
                raise CommandError(
                    f"The port {row.port} is in use: choose another with -upstream {row.label}:PORT."
                    " Each instance needs its own, so that its calls do not depend on another's sidecar"
                )
            taken.add(row.port)
        # An application that still calls a dropped upstream must not reach another service there.
        taken.update(kept.values())
        chosen = tuple(
            replace(row, port=row.port or _take(UPSTREAM_PORTS, taken)) for row in upstreams
        )
        return replace(
            self, upstreams=chosen, sidecar_port=sidecar_port or _take(sidecar_ports, taken)
        )


def _take(ports: range, taken: set[int]) -> int:
    for port in ports:
        if port and port not in taken and not listeners(port):
            taken.add(port)
            return port
    raise CommandError(f"No port from {ports.start} to {ports.stop - 1} is free: remove a service")


def outside_addresses(service: Definition) -> list[str]:
    """Returns the addresses other than the loopback at which the application listens."""
    return sorted(
        {str(row.address) for row in listeners(service.port) if not row.address.is_loopback}
    )


def exposure(service: Definition, outside: Sequence[str]) -> Finding | None:
    """Returns the warning about an application with these `outside_addresses`, or None without any."""
    if not outside:
        return None
    reason = (
        f"{service.id} also listens on {' and '.join(outside)}, where calls bypass the intentions"
    )
    return APPLICATION_EXPOSED.found(reason, values={"address": f"{LOOPBACK}:{service.port}"})


def ports_of(registrations: Iterable[models.AgentService]) -> set[int]:
    """Returns the ports of services and of their upstreams."""
    ports = set()
    for service in registrations:
        ports |= {service.port, *(upstream.local_bind_port for upstream in service.proxy.upstreams)}
    return ports


def path_of(folder: Path, service_id: str) -> Path:
    """Returns the file of an instance in the configuration directory."""
    return folder / f"service-{service_id}.json"


def read(path: Path) -> Definition | None:
    """Returns None unless the file exists, and `services add` has written it."""
    try:
        service = json.loads(host.read(path))["service"]
        sidecar = service["connect"]["sidecar_service"]
        upstreams = (
            DeclaredUpstream(
                row["destination_name"],
                row.get("datacenter", ""),
                row["local_bind_port"],
                row.get("destination_peer", ""),
            )
            for row in sidecar["proxy"]["upstreams"]
        )
        check_path = re.sub(r"^\w+://[^/]*", "", service.get("check", {}).get("http", ""))
        found = Definition(
            name=service["name"],
            id=service.get("id", service["name"]),
            port=service["port"],
            check_path=check_path,
            upstreams=tuple(upstreams),
            sidecar_port=sidecar["port"],
            token=service["token"],
        )
        return found if MANAGED_BY.items() <= service["meta"].items() else None
    except (ValueError, LookupError, TypeError, AttributeError):
        return None


def read_all(folder: Path) -> list[Definition]:
    """Returns the services that were added to a machine."""
    return [row for path in sorted(folder.glob(path_of(folder, "*").name)) if (row := read(path))]
