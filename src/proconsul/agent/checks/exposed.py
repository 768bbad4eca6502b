"""Sends the HTTP and gRPC checks of a service through its sidecar, if that has `expose { checks = true }`.

The service may then listen on the loopback of a network namespace that the agent cannot reach. This follows
`rerouteExposedChecks` in Consul's agent/agent.go. The routes are derived from the registrations, so the order
in which services, checks and sidecars come and go does not matter.
"""

import logging
import time
from collections.abc import Callable, Iterator, Mapping
from copy import replace
from typing import NamedTuple
from urllib.parse import urlsplit

from proconsul.agent.checks.probes import CheckSpec
from proconsul.agent.local_state import LocalState
from proconsul.domain.catalog.definitions import CheckType
from proconsul.domain.catalog.types import CONNECT_PROXY, CRITICAL, ExposePath, NodeService
from proconsul.mesh.envoy.settings import Settings
from proconsul.util.address import host_port, reachable_host

log = logging.getLogger("proconsul.checks")

GRPC_HEALTH_PATH = "/grpc.health.v1.Health/Check"
SWITCH_S = 15.0
"""The time that Envoy gets to open the port of a new route."""


class _Route(NamedTuple):
    sidecar: NodeService
    how: CheckType
    port: int
    since_s: float
    """On the monotonic clock."""


class ExposedChecks:
    """Gives each exposed check a port of its sidecar, which it keeps for as long as it is exposed."""

    def __init__(
        self, state: LocalState, spec: Callable[[str], CheckSpec | None], ports: tuple[int, int]
    ) -> None:
        """`spec` looks up a running check by its ID. `ports` are the first and the last port to use."""
        self._state = state
        self._spec = spec
        self._ports = range(ports[0], ports[1] + 1) if ports[0] > 0 else range(0)
        self._routes: dict[str, _Route] = {}
        self._resumed: dict[str, int] = {}
        self._version = -1

    def ports(self) -> dict[str, int]:
        """Returns the ports by check ID."""
        return {check_id: route.port for check_id, route in self._current().items()}

    def resume(self, ports: Mapping[str, int]) -> None:
        """Reserves the ports from before a restart, at which a running Envoy still serves these checks."""
        self._resumed = {check_id: port for check_id, port in ports.items() if port in self._ports}

    def is_switching(self, check_id: str) -> bool:
        """Returns True if a check that is not critical has a route which Envoy may not serve yet."""
        route = self._current().get(check_id)
        check = self._state.check(check_id)
        if route is None or check is None or check.status == CRITICAL:
            return False
        return time.monotonic() < route.since_s + SWITCH_S

    def paths(self, sidecar: NodeService) -> list[ExposePath]:
        """Returns the paths that a sidecar has to serve for the agent's checks."""
        routes = self._current().values() if sidecar.proxy.expose.checks else ()
        return [
            replace(path, listener_port=route.port, parsed_from_check=True)
            for route in routes
            if route.sidecar.id == sidecar.id and (path := _target(route.how))
        ]

    def port(self, check_id: str) -> int:
        """Returns the sidecar's port through which a check runs, or 0."""
        route = self._current().get(check_id)
        return route.port if route else 0

    def routed(self, spec: CheckSpec) -> CheckSpec:
        """Returns the check as it has to be run now: through a sidecar, or unchanged."""
        how = spec.how
        if not (how.http or how.grpc) or not (route := self._current().get(spec.check_id)):
            return spec
        host = Settings(route.sidecar.proxy.config).text("bind_address")
        if host != reachable_host(host):  # it listens on all addresses, or on the registered one
            host = route.sidecar.address or host
        address = host_port((reachable_host(host), route.port))
        if how.grpc:
            _, slash, service = how.grpc.partition("/")
            return replace(spec, how=replace(how, grpc=address + slash + service))
        url = urlsplit(how.http)
        user, at, _ = url.netloc.rpartition("@")
        http = url._replace(netloc=user + at + address).geturl()
        return replace(spec, how=replace(how, http=http))

    def _current(self) -> dict[str, _Route]:
        """Returns the routes by check ID."""
        if self._version == self._state.version:
            return self._routes
        wanted = list(self._wanted())
        before = self._routes
        kept = {before[id_].port for id_, _, _ in wanted if id_ in before}
        free = self._free_ports({*kept, *self._resumed.values()})
        self._version = self._state.version
        self._routes = {}
        for check_id, sidecar, how in wanted:
            if check_id in before:
                self._routes[check_id] = before[check_id]._replace(sidecar=sidecar, how=how)
            elif port := self._resumed.pop(check_id, 0) or next(free, 0):
                self._routes[check_id] = _Route(sidecar, how, port, time.monotonic())
        if missing := len(wanted) - len(self._routes):
            log.error(
                "%d checks bypass their sidecars, because no port is left: widen the range from"
                " ports.expose_min_port to ports.expose_max_port",
                missing,
            )
        return self._routes

    def _wanted(self) -> Iterator[tuple[str, NodeService, CheckType]]:
        """Yields the checks to expose. The service's name has to match, since ACLs protect only names."""
        sidecars = {
            (service.proxy.destination_service_name, service.proxy.destination_service_id): service
            for service in self._state.services().values()
            if service.kind == CONNECT_PROXY and service.proxy.expose.checks
        }
        for check_id, check in self._state.checks().items() if sidecars else ():
            sidecar = sidecars.get((check.service_name, check.service_id))
            if sidecar and (spec := self._spec(check_id)):
                known = self._routes.get(check_id)  # parsing all URLs again would hold the loop
                if (known and known.how is spec.how) or _target(spec.how):
                    yield check_id, sidecar, spec.how

    def _free_ports(self, taken: set[int]) -> Iterator[int]:
        for service in self._state.services().values():
            taken.add(service.port)
            for path in service.proxy.expose.paths or ():
                taken.add(path.listener_port)
        yield from (port for port in self._ports if port not in taken)


def _target(how: CheckType) -> ExposePath | None:
    """Returns the path and port of an HTTP or gRPC check without TLS, and None for other checks."""
    try:
        url = urlsplit(f"//{how.grpc}" if how.grpc else how.http)
        if how.grpc and url.port and not how.grpc_use_tls:
            return ExposePath(path=GRPC_HEALTH_PATH, local_path_port=url.port, protocol="http2")
        if url.scheme == "http":
            return ExposePath(path=url.path or "/", local_path_port=url.port or 80, protocol="http")
    except ValueError:
        pass  # the check's own output reports the bad address
    return None
