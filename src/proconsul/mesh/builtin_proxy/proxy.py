"""Keeps the proxy's listeners in line with its registration."""

import logging
from collections.abc import Awaitable, Callable
from copy import replace
from functools import partial

from proconsul.client import ApiCall, ApiError, calls
from proconsul.client.call import required
from proconsul.client.models import AgentService, MeshConfigEntry, TrustAnchorBundle
from proconsul.domain.diagnosis.call_outcomes import CallOutcome
from proconsul.domain.errors import UnknownKindError
from proconsul.mesh.builtin_proxy.agent_api import AgentApi
from proconsul.mesh.builtin_proxy.call_reports import report_call
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.builtin_proxy.config import ProxyConfig, UpstreamListener, from_registration
from proconsul.mesh.builtin_proxy.inbound import InboundListener
from proconsul.mesh.builtin_proxy.local_callers import LocalCallers
from proconsul.mesh.builtin_proxy.open_calls import OpenCalls
from proconsul.mesh.builtin_proxy.outbound import Outbound
from proconsul.net import tcp_server
from proconsul.net.stream import PushStream
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError

log = logging.getLogger("proconsul.proxy")


_IGNORED = "the built-in proxy ignores %s: use `connect envoy` instead"


class Proxy:
    """All listeners of one service. Connections stay open unless their listener is removed."""

    def __init__(
        self, config: ProxyConfig, datacenter: str, agent: AgentApi, metrics: Metrics
    ) -> None:
        """`datacenter` is for upstreams that name none. If it is empty, that is the agent's own."""
        self._first = config
        self._datacenter = datacenter
        self._agent = agent
        self._metrics = metrics
        self._certificates = Certificates()
        self._inbound = InboundListener(config.service, agent, self._certificates, metrics)
        self._open_calls = OpenCalls()
        self._callers = LocalCallers(agent)
        self._outbound: dict[UpstreamListener, Outbound] = {}
        self._handlers: dict[Address, Callable[[PushStream], Awaitable[None]]] = {}
        self._servers: dict[Address, tcp_server.TcpServer] = {}
        self._ignored = frozenset[str]()

    async def start(self, scope: TaskScope) -> None:
        """Listens as soon as certificates and intentions are known. Raises `CommandError`."""

        def follow[T](call: ApiCall[T], changed: Callable[[T], Awaitable[None]]) -> None:
            _ = scope.supervise(call.path, partial(self._agent.follow, call, changed))

        config = self._first
        certificates = self._certificates
        follow(calls.agent.ca_roots(), certificates.take_roots)
        follow(calls.agent.leaf_certificate(config.service), certificates.take_leaf)
        if config.public is not None or config.proxy_id:  # A registration may gain the listener.
            matches = calls.intention.match(by="destination", name=[config.service])
            inbound = self._inbound
            watch = partial(self._agent.follow, matches, inbound.take_intentions, inbound.deny_all)
            _ = scope.supervise(matches.path, watch)
            for kind, name in self._inbound.defaults.items():
                follow(calls.config.get(kind, name), partial(self._inbound.take_defaults, kind))
            await self._inbound.ready.wait()
        await certificates.ready.wait()
        if await self._load_anchors():
            follow(calls.agent.ca_anchors(), self._take_anchors)
        if await self._load_mesh_entry():
            follow(calls.config.list("mesh"), self._inbound.take_mesh)
        await self._callers.read_token()
        await self._apply(config)
        if config.proxy_id:
            follow(required(calls.agent.service(config.proxy_id)), self._take_registration)
        log.info("Proxy loaded config and ready to serve")

    async def _load_anchors(self) -> bool:
        """Returns False if the agent or its servers have none, as with Consul."""
        try:
            await self._take_anchors(await self._agent.execute(calls.agent.ca_anchors()))
        except ApiError as error:
            log.info("trusting the plain roots, because there are no trust anchors: %s", error)
            if error.status == 404:
                return False
            self._inbound.expect_anchors()
        return True

    async def _take_anchors(self, anchors: TrustAnchorBundle) -> None:
        await self._inbound.take_anchors(anchors)
        self._open_calls.take_cutoffs(anchors)

    async def _load_mesh_entry(self) -> bool:
        """Returns False if the servers do not know this kind, like those of Consul 1.8."""
        try:
            entries = await self._agent.execute(calls.config.list("mesh"))
        except ApiError as error:
            log.info("cannot read the entry mesh: %s", error)
            return not isinstance(error, UnknownKindError)
        await self._inbound.take_mesh(entries)
        tls = MeshConfigEntry.from_raw(next(iter(entries), {})).tls
        if tls and any(tls.raw.values()):
            log.warning(_IGNORED, "TLS in the entry mesh")
        return True

    async def aclose(self) -> None:
        """Closes all listeners and their connections."""
        for server in self._servers.values():
            await server.aclose()

    async def _take_registration(self, service: AgentService) -> None:
        config = from_registration(service)
        if config.service != self._first.service:
            raise CommandError(f"it no longer represents {self._first.service}: restart the proxy")
        await self._apply(config)

    async def _apply(self, config: ProxyConfig) -> None:
        """Raises `CommandError` for addresses that cannot be bound, after it has bound the others."""
        for setting in sorted(config.ignored - self._ignored):
            log.warning(_IGNORED, setting)
        self._ignored = config.ignored
        self._outbound = {
            upstream: self._outbound.get(upstream) or self._new_outbound(upstream)
            for upstream in config.upstreams
        }
        self._handlers = {
            row.bind: partial(self._call, calls, row.bind) for row, calls in self._outbound.items()
        }
        if config.public is not None:
            self._handlers[config.public.bind] = partial(self._inbound.serve, config.public)
        for address in self._servers.keys() - self._handlers.keys():
            await self._servers.pop(address).aclose()
        problems = []
        opened = []
        for address in sorted(self._handlers.keys() - self._servers.keys()):
            server = tcp_server.TcpServer(partial(self._serve, address), name="proxy")
            try:
                await server.start(*address)
            except (OSError, OverflowError) as error:
                problems.append(f"cannot listen on {host_port(address)}: {error}")
            else:
                self._servers[address] = server
                opened.append(address)
                log.info("Starting listener: bind_addr=%s", host_port(address))
        for upstream, outbound in self._outbound.items():
            if upstream.bind in opened and self._callers.is_personal:
                await report_call(
                    self._agent, config.service, outbound.callee, CallOutcome.FORWARDING
                )
        if problems:
            raise CommandError("; ".join(problems))

    def _new_outbound(self, upstream: UpstreamListener) -> Outbound:
        config = replace(upstream, datacenter=upstream.datacenter or self._datacenter)
        return Outbound(
            source=self._first.service,
            config=config,
            agent=self._agent,
            certificates=self._certificates,
            open_calls=self._open_calls,
            metrics=self._metrics,
        )

    async def _call(self, outbound: Outbound, bind: Address, stream: PushStream) -> None:
        if await self._callers.admits(stream.peer.address, bind[1]):
            await outbound.serve(stream)
        else:
            stream.abort()

    async def _serve(self, address: Address, stream: PushStream) -> None:
        if handler := self._handlers.get(address):
            await handler(stream)
