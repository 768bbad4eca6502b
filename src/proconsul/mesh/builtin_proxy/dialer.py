"""Opens a connection with mutual TLS to a service in any datacenter, and verifies who has answered."""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from proconsul.client import ApiError, calls
from proconsul.mesh.builtin_proxy.admission import AdmissionWait
from proconsul.mesh.builtin_proxy.certificates import Certificates, service_of
from proconsul.mesh.builtin_proxy.routes import AgentRequests, CalledService, DialRoute, RouteLookup
from proconsul.mesh.envoy.names import is_valid_sni, service_sni
from proconsul.net import tcp
from proconsul.net.stream import PushStream, StreamError
from proconsul.net.tls import client_handshake
from proconsul.net.tls_errors import TlsAlpnError, TlsEofError
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError

log = logging.getLogger("proconsul.proxy.upstream")


ATTEMPTS_MAX = 3
"""For each target."""
CONNECT_TIMEOUT_S = 10.0
NO_UNACKED_LIMIT = 0.0
"""An application may stop reading for as long as it likes."""
SUBSET_PAUSES_S = (0.25, 0.5, 1.0, 2.0)
"""The first call of a prepared query may arrive before the gateways have loaded its subset."""


class DialError(CommandError):
    """No connection was made by `route`."""

    def __init__(self, reason: str, route: DialRoute) -> None:
        super().__init__(reason)
        self.route = route


class MissingPortError(DialError):
    """The called proxy has answered, but leads this caller to no such port."""


class MeshDialer:
    """The calls of one service to another. While the agent fails, they take the last routes."""

    def __init__(
        self,
        callee: CalledService,
        timeout_s: float,
        agent: AgentRequests,
        certificates: Certificates,
        person: str | None = None,
    ) -> None:
        """`timeout_s` applies to each attempt. An SSH entrance names the `person` whose leaf it presents."""
        self._callee = callee
        self._timeout_s = timeout_s
        self._certificates = certificates
        self._routes = RouteLookup(agent, certificates)
        self._last: dict[str, Any] = {}
        self._subset = ("", "")
        self._admission = AdmissionWait(
            lambda: agent.execute(
                calls.agent.leaf_certificate(certificates.service, renew=True, person=person)
            )
        )
        self._probed: set[Address] = set()
        """Our own gateways that have not refused this machine when they were first asked."""

    async def connect(self) -> tuple[PushStream, DialRoute]:
        """Returns the first connection that succeeds. Raises `CommandError` if none does."""
        errors = []
        for key, look_up in (await self._lookups()).items():
            try:
                route = await self._fresh_or_last(key, look_up)
                for pause_s in SUBSET_PAUSES_S if self._is_new_subset(route) else ():
                    with suppress(DialError):
                        return await self._connect_by(route), route
                    await asyncio.sleep(pause_s)
                return await self._connect_by(route), route
            except CommandError as error:
                errors.append(error)
        raise next((error for error in errors if not _lacks_instances(error)), errors[0])

    def _is_new_subset(self, route: DialRoute) -> bool:
        """Returns True for the first call by each subset of a prepared query."""
        subset = route.datacenter, route.subset
        is_new = self._callee.is_query and bool(route.subset) and subset != self._subset
        self._subset = subset
        return is_new

    async def _lookups(self) -> dict[str, Callable[[], Awaitable[DialRoute]]]:
        """Returns a lookup for each target, so that a failover target costs nothing until it is needed."""
        callee = self._callee
        if callee.is_query:
            return {"query": partial(self._routes.of_query, callee)}
        targets = await self._fresh_or_last("", partial(self._routes.targets, callee))
        to_target = partial(self._routes.to_target, is_pinned=callee.is_pinned)
        return {target.id: partial(to_target, target) for target in targets}

    async def _fresh_or_last[T](self, key: str, look_up: Callable[[], Awaitable[T]]) -> T:
        try:
            self._last[key] = await look_up()
        except CommandError as error:
            if not isinstance(error, ApiError) or error.status in (403, 404):
                self._last.pop(key, None)
            if key not in self._last:
                raise
            log.warning("cannot look up %s, using its last route: %s", self._callee.name, error)
        found: T = self._last[key]
        return found

    async def _connect_by(self, route: DialRoute) -> PushStream:
        reason = "it has no healthy instance that the token may read"
        lacks_port = False
        for address in random.sample(route.addresses, min(len(route.addresses), ATTEMPTS_MAX)):
            try:
                if route.gateways_of == self._certificates.datacenter:
                    return await self._dial_own_gateway(route, address)
                return await self._dial(route, address)
            except StreamError as error:
                hop = "mesh gateway" if route.gateways_of else "instance"
                what = "the connection was closed" if isinstance(error, TlsEofError) else error
                if lacks_port := bool(self._callee.port) and isinstance(error, TlsAlpnError):
                    what = f"it has no port {self._callee.port} for this caller"
                reason = f"{what} (dialled the {hop} at {host_port(address)})"
                log.info("failed to dial %s in %s: %s", route.service, route.datacenter, reason)
        raise (MissingPortError if lacks_port else DialError)(reason, route)

    async def _dial_own_gateway(self, route: DialRoute, address: Address) -> PushStream:
        """A refusal looks like any closed connection, so we probe at first and after each failure."""
        if address not in self._probed:
            await self._admission.wait(address)
            self._probed.add(address)
        try:
            return await self._dial(route, address)
        except StreamError as error:
            failure = error
        if not await self._admission.wait(address):
            raise failure
        return await self._dial(route, address)

    async def _dial(self, route: DialRoute, address: Address) -> PushStream:
        """Raises `StreamError`, also if another service, datacenter or mesh answers."""
        deadline = asyncio.get_running_loop().time() + self._timeout_s
        port = self._callee.port
        is_optional = self._callee.is_port_optional
        alpn = self._certificates.alpn(port, is_port_optional=is_optional)
        context = self._certificates.calling(route.datacenter, alpn)
        # Mesh gateways and terminating gateways choose the service by this name.
        domain = self._certificates.trust_domain
        sni = service_sni(route.service, route.datacenter, domain, subset=route.subset)
        callee = await client_handshake(
            await tcp.connect(address, deadline, None, NO_UNACKED_LIMIT),
            context,
            deadline=deadline,
            server_name=sni if is_valid_sni(sni) else None,
            # A proxy that knows no ports would pass the call to its only one.
            needed_alpns=alpn if port and not is_optional else (),
        )
        try:
            shown = service_of(callee.peer)
            is_named = (shown.service.lower(), shown.datacenter) == (
                route.service,
                route.datacenter,
            )
            if not (is_named and shown.host.lower() in self._certificates.trust_domains):
                raise StreamError(f"it has the certificate of {shown.uri}")
        except StreamError:
            callee.abort()
            raise
        return callee


def _lacks_instances(error: CommandError) -> bool:
    return isinstance(error, DialError) and not error.route.addresses
