"""Gives each upstream of an instance host names, and an address of its own on the loopback (ADR 59).

The address selects the sidecar, and so the caller's identity. It also leaves the service's own port free.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network
from itertools import count
from statistics import multimode

from proconsul.agent.tokens import AgentTokenKind
from proconsul.client import ApiError, Client
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import definition, edits, ports
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError

NETWORK = ip_network("127.128.0.0/10")
REQUEST_S = 3.0
LOOKUP_S = 6.0
"""After this time, no further datacenter is asked for an upstream's port."""


def address_of(upstream: DeclaredUpstream) -> str:
    """Returns the IP address of the upstream's host names, or "" if it has none."""
    return next((host for host, _ in upstream.aliases if ip_address(host) in NETWORK), "")


def endpoint_of(upstream: DeclaredUpstream) -> str:
    """Returns the name and port that the application calls, or "" if the upstream has no name."""
    if not upstream.host_names:
        return ""
    return f"{upstream.host_names[0]}:{upstream.port_at(address_of(upstream))}"


def bind_of(upstreams: Sequence[DeclaredUpstream]) -> str:
    """Returns the address from `-upstream-bind`, or ""."""
    hosts = (host for upstream in upstreams for host, _ in upstream.aliases)
    return next((host for host in hosts if ip_address(host) not in NETWORK), "")


def short_name(machine: Installed, upstream: DeclaredUpstream) -> str:
    """Returns the name that only one service of a machine can have, such as `db.mesh.consul`."""
    return _in_domain(machine, upstream.label)


def _in_domain(machine: Installed, prefix: str) -> str:
    return f"{prefix}.mesh.{machine.config.domain.strip('.')}".lower()


def with_names(machine: Installed, service: Definition, bind: str, report: Progress) -> Definition:
    """Returns the service with the names and aliases of its upstreams. Existing ones are kept.

    The upstreams must have their ports. `bind` is a further IP address for all of them, or "".
    Raises `CommandError` if a requested port is in use.
    """
    namer = _Namer(machine, service, report)
    return replace(service, upstreams=tuple(namer.name(row, bind) for row in service.upstreams))


class _Namer:
    """Assigns host names and addresses to the upstreams of one instance, and avoids those in use."""

    def __init__(self, machine: Installed, service: Definition, report: Progress) -> None:
        self._machine = machine
        self._service = service
        self._report = report
        self._earlier: dict[str, DeclaredUpstream] = {}
        """This instance's present upstreams, by label."""
        base = definition.read(edits.base_path(machine.folder, service.id))
        self._generated_ports = {row.label: row.port for row in base.upstreams} if base else {}
        """Their ports before the operator's edits."""
        self._owners: dict[str, str] = {}
        """The service that has each host name."""
        self._users: dict[Address, str] = {(service.address, service.port): service.id}
        """The purpose of each address that is taken, even if nothing listens there now."""
        for added in definition.read_all(machine.folder):
            self._users[added.address, added.port] = added.id
            for upstream in added.upstreams:
                self._owners |= dict.fromkeys(upstream.host_names, added.name)
                self._reserve(added, upstream)
                if added.id == service.id:
                    self._earlier[upstream.label] = upstream

    def _reserve(self, service: Definition, upstream: DeclaredUpstream) -> None:
        purpose = f"the calls of {service.id} to {upstream.label}"
        self._users |= dict.fromkeys(upstream.aliases, purpose)

    def name(self, upstream: DeclaredUpstream, bind: str) -> DeclaredUpstream:
        earlier = self._earlier.get(upstream.label, replace(upstream, port=0))
        address = address_of(earlier) or self._new_address(upstream)
        own_port = upstream.name_port or self._kept_port(earlier) or self._look_up_port(upstream)
        aliases = []
        for host in filter(None, (address, bind)):
            for port in dict.fromkeys(filter(None, (upstream.port, own_port))):
                is_own = port == earlier.port and earlier.address in (host, *ports.WILDCARDS)
                if (
                    is_own
                    or (host, port) in earlier.aliases
                    or self._admits(upstream, (host, port))
                ):
                    aliases.append((host, port))
        named = replace(
            upstream, name_port=0, aliases=tuple(aliases), host_names=self._host_names(upstream)
        )
        self._reserve(self._service, named)
        return named

    def _kept_port(self, earlier: DeclaredUpstream) -> int:
        """Returns the service's own port that the name already has, or 0."""
        plain = (earlier.port, self._generated_ports.get(earlier.label))
        named = (port for host, port in earlier.aliases if host == address_of(earlier))
        return next((port for port in named if port not in plain), 0)

    def _new_address(self, upstream: DeclaredUpstream) -> str:
        """Returns a free address. It is a hash of the call, so that a cached one is not soon reused."""
        service = self._service
        call = f"{self._machine.name} {service.name} {service.id} {upstream.label}"
        first = int.from_bytes(hashlib.sha256(call.encode()).digest()[:4], "big")
        taken = {host for host, _ in self._users}
        candidates = (str(NETWORK[at % NETWORK.num_addresses]) for at in count(first))
        return next(host for host in candidates if host not in taken)

    def _host_names(self, upstream: DeclaredUpstream) -> tuple[str, ...]:
        service = self._service
        short = short_name(self._machine, upstream)
        own = _in_domain(self._machine, f"{upstream.label}.from.{service.id}")
        if (owner := self._owners.get(short, service.name)) == service.name:
            return short, own
        self._report(
            f"==> Warning: on this machine, calls to {short} have the identity of {owner}."
            f" {service.id} must call {own}"
        )
        return (own,)

    def _look_up_port(self, upstream: DeclaredUpstream) -> int:
        port = registered_port(self._machine.agent(AgentTokenKind.DNS, REQUEST_S), upstream)
        if not port:
            repair = self._machine.command(f"services add {self._service.arguments}")
            self._report(
                f"==> The own port of {upstream.label} is not known yet. For its name to have it, run"
                f" {repair} once it is registered, or write"
                f" -upstream {short_name(self._machine, upstream)}:PORT"
            )
        return port

    def _admits(self, upstream: DeclaredUpstream, alias: Address) -> bool:
        """Returns True if the address is free. Otherwise it warns, or raises for a required port."""
        host, port = alias
        first, last = self._machine.config.ports.sidecar_range
        if alias in self._users:
            reason = f"{host_port(alias)} is in use for {self._users[alias]}"
        elif port != upstream.port and first <= port <= last:
            reason = "that port is reserved for sidecars"
        elif port == self._machine.config.ports.http:
            # Commands send no token to a port at which another user listens.
            reason = "that port is the agent's own"
        elif ports.is_bound(alias) and ip_address(host) in NETWORK:
            return True  # Envoy still drains this call's earlier listener.
        elif ports.is_occupied(alias):
            reason = f"another program would get the calls to {host_port(alias)}"
            if not ports.is_bound(alias):
                reason += " (it listens at all addresses, instead of only at 127.0.0.1)"
        else:
            return True
        problem = f"{upstream.label} cannot have the port {port} here, because {reason}"
        remedy = f"free that port, or choose one with -upstream {short_name(self._machine, upstream)}:PORT"
        if port in (upstream.port, upstream.name_port):
            raise CommandError(f"{problem}: choose another in -upstream")
        self._report(f"==> Warning: {problem}. Call the port {upstream.port}, {remedy}")
        return False


def registered_port(client: Client, upstream: DeclaredUpstream) -> int:
    """Returns the port of most of the nearest instances, the lowest in a tie, or 0 if none is found."""
    deadline = time.monotonic() + LOOKUP_S
    with suppress(ApiError):
        for name, datacenter, peer in _places(client, upstream):
            with suppress(ApiError):
                entries = client.health.service(
                    name, dc=datacenter or None, peer=peer or None, stale=True
                )
                found = [entry.service.port for entry in entries]
                if usable := [port for port in found if 0 < port < 1 << 16]:
                    return min(multimode(usable))
            if time.monotonic() >= deadline:
                break
    return 0


def _places(client: Client, upstream: DeclaredUpstream) -> Iterator[tuple[str, str, str]]:
    """Yields (service, datacenter, peer) for the upstream itself, and then for where its calls lead."""
    yield upstream.name, upstream.datacenter, upstream.peer
    if upstream.peer:
        return
    chain = client.mesh.discovery_chain(upstream.name, compile_dc=upstream.datacenter or None).chain
    targets = chain.targets.values() if chain else ()
    for target in sorted(targets, key=lambda target: target.service != upstream.name):
        yield target.service, "" if target.peer else target.datacenter, target.peer or ""
    if not upstream.datacenter:  # The failover of a new service may not be in the chain yet.
        yield from ((upstream.name, name, "") for name in client.catalog.datacenters())
