"""Gives each upstream of an instance host names, and an address of its own on the loopback.

The address selects the sidecar, and so the caller's identity. It also leaves the service's own port free.

The address is in 127.128.0.0/10, and follows from a hash, so that a cached address is not soon reused. Each
of these `local_bind_aliases` is a listener of its own, so adding one cuts no connection. All sidecars have
`CAP_NET_BIND_SERVICE`, since granting it later would need a restart.

See docs/design/calls.md.
"""

import hashlib
from collections.abc import Collection, Sequence
from copy import replace
from ipaddress import ip_address
from itertools import count, product

from proconsul.domain.mesh.local_listeners import NAMES_NETWORK
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import definition, edits, name_ports, ports
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError
from proconsul.util.refusal import Refusal


def address_of(upstream: DeclaredUpstream) -> str:
    """Returns the IP address of the upstream's host names, or "" if it has none."""
    return next((host for host, _ in upstream.aliases if ip_address(host) in NAMES_NETWORK), "")


def endpoint_of(upstream: DeclaredUpstream) -> str:
    """Returns the name and port that the application calls, or "" if the upstream has no name."""
    if not upstream.host_names:
        return ""
    return f"{upstream.host_names[0]}:{upstream.port_at(address_of(upstream))}"


def bind_of(upstreams: Sequence[DeclaredUpstream]) -> str:
    """Returns the address from `-upstream-bind`, or ""."""
    hosts = (host for upstream in upstreams for host, _ in upstream.aliases)
    return next((host for host in hosts if ip_address(host) not in NAMES_NETWORK), "")


def short_name(machine: Installed, upstream: DeclaredUpstream) -> str:
    """Returns the name that only one service of a machine can have, such as `db.mesh.consul`."""
    return _in_domain(machine, upstream.callee)


def _in_domain(machine: Installed, prefix: str) -> str:
    return f"{prefix}.mesh.{machine.config.domain.strip('.')}".lower()


def reservation(machine: Installed, port: int) -> Refusal | None:
    """Returns why no name on this machine can have the port, even if nothing listens there."""
    first, last = machine.config.ports.sidecar_range
    if port == machine.config.ports.http:
        # Commands send no token to a port at which another user listens.
        return Refusal("that port is the agent's own")
    return Refusal("that port is reserved for sidecars") if first <= port <= last else None


def with_names(
    machine: Installed,
    service: Definition,
    bind: str,
    report: Progress,
    required: Collection[str] = (),
) -> Definition:
    """Returns the service with the names and aliases of its upstreams. Existing ones are kept.

    The upstreams must have their ports. `bind` is a further IP address for all of them, or "".
    `required` has the labels that the application calls by name. Raises `CommandError` if a requested port
    is in use, or if a required name has no known port or would call with another service's identity.
    """
    namer = _Namer(machine, service, report)
    for row in service.upstreams:
        # A container reaches its own sidecar at `bind`, whatever the name means on this machine.
        if (row.label in required or row.name_port) and not bind:
            namer.check_short_name(row)
    named = (
        namer.name(row, namer.port_for(row, is_required=row.label in required), bind)
        for row in service.upstreams
    )
    return replace(service, upstreams=tuple(named))


def _pinned_ports(machine: Installed, added: Definition) -> dict[str, int]:
    """Returns the ports that the names of an instance's upstreams have, by label."""
    base = definition.read(edits.base_path(machine.folder, added.id))
    unedited = {row.label: row.port for row in base.upstreams} if base else {}
    pinned = {}
    for row in added.upstreams:
        if named := [port for host, port in row.aliases if host == address_of(row)]:
            local = (row.port, unedited.get(row.label))
            pinned[row.label] = next((port for port in named if port not in local), named[-1])
    return pinned


class _Namer:
    """Assigns host names and addresses to the upstreams of one instance, and avoids those in use."""

    def __init__(self, machine: Installed, service: Definition, report: Progress) -> None:
        self._machine = machine
        self._service = service
        self._report = report
        self._earlier: dict[str, DeclaredUpstream] = {}
        """This instance's present upstreams, by label."""
        self._pinned: dict[str, int] = {}
        """The ports of names, by label. A new instance takes over the short names, and so their ports."""
        self._owners: dict[str, str] = {}
        """The service that has each host name."""
        self._users: dict[tuple[Address, bool], str] = {
            ((service.address, service.port), False): service.id
        }
        """The purpose of each address that is taken, even if nothing listens there. True stands for UDP."""
        self._addresses: dict[str, str] = {}
        """The address of this instance's host names for each callee."""
        for added in definition.read_all(machine.folder):
            self._users |= {((added.address, port), False): added.id for port in added.ports}
            if added.id == service.id:
                self._pinned |= _pinned_ports(machine, added)
            elif added.name == service.name:
                self._pinned = _pinned_ports(machine, added) | self._pinned
            for upstream in added.upstreams:
                self._owners |= dict.fromkeys(upstream.host_names, added.name)
                self._reserve(added, upstream)
                if added.id == service.id:
                    self._earlier[upstream.label] = upstream

    def _reserve(self, service: Definition, upstream: DeclaredUpstream) -> None:
        purpose = f"the calls of {service.id} to {upstream.label}"
        self._users |= {(alias, upstream.is_udp): purpose for alias in upstream.aliases}
        if service.id == self._service.id and (address := address_of(upstream)):
            self._addresses.setdefault(upstream.callee.lower(), address)

    def check_short_name(self, upstream: DeclaredUpstream) -> None:
        """Raises `CommandError` if a new upstream asks for a name that leads to another service's sidecar."""
        short = short_name(self._machine, upstream)
        owner = self._owners.get(short, self._service.name)
        if (
            owner == self._service.name
            or upstream.leaves_short_name
            or upstream.label in self._earlier
        ):
            return
        own = self._own_name(upstream)
        spelling = upstream.with_port(own)
        port = f":{upstream.name_port}" if upstream.name_port else ""
        raise CommandError(
            f"On this machine, calls to {short} have the identity of {owner}. Let {self._service.id}"
            f" call {own} instead, and confirm that with -upstream {spelling}{port}"
        )

    def _own_name(self, upstream: DeclaredUpstream) -> str:
        return _in_domain(self._machine, f"{upstream.callee}.from.{self._service.id}")

    def _requested_name(self, upstream: DeclaredUpstream) -> str:
        is_own = upstream.leaves_short_name
        name = self._own_name(upstream) if is_own else short_name(self._machine, upstream)
        return upstream.with_port(name)

    def port_for(self, upstream: DeclaredUpstream, *, is_required: bool) -> int:
        """Returns the port of the upstream's name. If it is unknown, it raises or returns 0."""
        own = self._service.name_port if upstream.label == self._service.name else 0
        known = (
            upstream.name_port or self._pinned.get(upstream.label) or upstream.device_port or own
        )
        is_required = is_required and upstream.label not in self._earlier
        port = known or name_ports.of_upstream(self._machine, upstream, waits=is_required)
        if not isinstance(port, Refusal):
            return port
        name = self._requested_name(upstream)
        problem = f"The port of {name} is not known, because {port.reason}"
        if is_required:
            raise CommandError(
                f"{problem}. Give it with -upstream {name}:PORT,"
                f" or give a port at 127.0.0.1 with -upstream {upstream.label}:PORT"
            )
        self._report(f"==> {problem}. That name is written once you give -upstream {name}:PORT")
        return 0

    def name(self, upstream: DeclaredUpstream, name_port: int, bind: str) -> DeclaredUpstream:
        """Returns the upstream with its aliases. It has names only if they can have `name_port`."""
        address = address_of(self._earlier.get(upstream.label, upstream))
        address = address or self._addresses.get(upstream.callee.lower(), "")
        address = address or self._new_address(upstream)
        if name_port and not self._admits(upstream, (address, name_port)):
            name_port = 0
        hosts = filter(None, (address if name_port else "", bind))
        numbers = dict.fromkeys(filter(None, (upstream.port, name_port)))
        named = replace(
            upstream,
            name_port=0,
            leaves_short_name=False,
            aliases=tuple(row for row in product(hosts, numbers) if self._admits(upstream, row)),
            host_names=self._host_names(upstream) if name_port else (),
        )
        self._reserve(self._service, named)
        return named

    def _new_address(self, upstream: DeclaredUpstream) -> str:
        """Returns a free address. It is a hash of the call, so that a cached one is not soon reused."""
        service = self._service
        call = f"{self._machine.name} {service.name} {service.id} {upstream.callee}"
        first = int.from_bytes(hashlib.sha256(call.encode()).digest()[:4], "big")
        taken = {host for (host, _), _ in self._users}
        candidates = (str(NAMES_NETWORK[at % NAMES_NETWORK.num_addresses]) for at in count(first))
        return next(host for host in candidates if host not in taken)

    def _host_names(self, upstream: DeclaredUpstream) -> tuple[str, ...]:
        service = self._service
        short = short_name(self._machine, upstream)
        own = self._own_name(upstream)
        if upstream.leaves_short_name:
            return (own,)
        if (owner := self._owners.get(short, service.name)) == service.name:
            return short, own
        self._report(
            f"==> Warning: on this machine, calls to {short} have the identity of {owner}."
            f" {service.id} must call {own}"
        )
        return (own,)

    def _admits(self, upstream: DeclaredUpstream, alias: Address) -> bool:
        """Returns True if the address is free. Otherwise it warns, or raises for a required port."""
        host, port = alias
        if earlier := self._earlier.get(upstream.label):
            is_own = port == earlier.port and earlier.address in (host, *ports.WILDCARDS)
            if is_own or alias in earlier.aliases:
                return True
        # The upstream's own local port may be in the range for sidecars.
        is_exempt = port == upstream.port and port != self._machine.config.ports.http
        is_udp = upstream.is_udp
        if user := self._users.get((alias, is_udp)):
            reason = f"{host_port(alias)} is in use for {user}"
        elif not is_exempt and (reserved := reservation(self._machine, port)):
            reason = reserved.reason
        elif ports.is_bound(alias, is_udp=is_udp) and ip_address(host) in NAMES_NETWORK:
            return True  # Envoy still drains this call's earlier listener.
        elif ports.is_occupied(alias, is_udp=is_udp):
            reason = f"another program would get the calls to {host_port(alias)}"
            if not ports.is_bound(alias, is_udp=is_udp):
                reason += " (it listens at all addresses, instead of only at 127.0.0.1)"
        else:
            return True
        problem = f"{upstream.label} cannot have the port {port} here, because {reason}"
        if port in (upstream.port, upstream.name_port):
            raise CommandError(f"{problem}: choose another in -upstream")
        name = self._requested_name(upstream)
        if ip_address(host) in NAMES_NETWORK:
            problem += f". So the name {name} is not written"
        self._report(
            f"==> Warning: {problem}. Calls to the port {upstream.port} still work. Either free the"
            f" port {port} and repeat this command, or choose another with -upstream {name}:PORT"
        )
        return False
