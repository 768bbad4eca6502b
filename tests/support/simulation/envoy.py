"""A model of Envoy that obeys the real xDS resources of its agent.

It has TCP listeners, filter chains by SNI and ALPN, retries, health checks, real mutual TLS, and RBAC. On an
HTTP connection, it routes and authorizes the first request, and then copies bytes.

It takes resources from the function behind the xDS server, with its token, instead of through gRPC. Like
Envoy, it keeps them while the agent is away or refuses it. It fails on a filter that it does not know.
"""

import asyncio
import json
import logging
import re
from collections import Counter
from collections.abc import Container
from contextlib import aclosing, suppress
from functools import lru_cache, partial
from typing import Any

from proconsul.mesh.envoy.errors import TokenRefusedError
from proconsul.mesh.envoy.inbound_only import enforces_intentions
from proconsul.mesh.envoy.resources import (
    CLUSTER,
    ENDPOINT,
    FILTER,
    LISTENER,
    ROUTE,
    SECRET,
    ResourceSet,
)
from proconsul.mesh.envoy.tunnels import SPLICER, STATISTICS
from proconsul.mesh.xds.requests import EnvoyTraits
from proconsul.net import tcp
from proconsul.net.buffer import StreamError
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError
from tests.support import envoy_requests
from tests.support.simulation import envoy_rules as rules
from tests.support.simulation.envoy_checks import CheckedCluster
from tests.support.simulation.envoy_leases import LeasedConnections
from tests.support.simulation.envoy_tls import secure
from tests.support.simulation.envoy_tunnels import Tunnels
from tests.support.simulation.kernel import current
from tests.support.simulation.network import Host, Trail

log = logging.getLogger("proconsul.simulation.envoy")

RECONNECT_S = 1.0
MARK = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"
"""A PROXY header without addresses."""
_NOT_TLS = "raw_buffer", "", ()
HOPS_MAX = 12
"""It ends a loop, which Envoy's circuit breakers would do much later."""


class Envoy:
    """One proxy, in the running process."""

    def __init__(self, bootstrap: bytes) -> None:
        self._process = current()
        self._id = json.loads(bootstrap)["node"]["id"]
        token = re.search(rb'"x-consul-token",\s*"value": "(.*?)"', bootstrap)
        self._token = token[1].decode() if token else ""
        self._splicer = json.loads(bootstrap)["node"].get("metadata", {}).get("splicer", "")
        self.resources = ResourceSet()
        self.secrets: dict[str, Any] = {}
        """Envoy keeps a secret that the agent no longer sends."""
        self.tunnels = Tunnels()
        self.is_strict = False
        """If true, it obeys a cluster that forbids panic mode, and leaves a failover target that fails."""
        self._listeners: dict[Address, Any] = {}
        self._ports: dict[Address, Any] = {}
        self._picks = Counter[str]()
        self._checked: dict[str, CheckedCluster] = {}
        self._leased = LeasedConnections(self._process)
        self._filters = lru_cache(256)(self._select)
        self._process.program = self

    async def run(self) -> None:
        while True:
            agent, watch = self._process.host.xds or (None, None)
            if agent is not None and agent.is_alive:
                stream = agent.create_task(self._follow(watch))
                self._process.files.callback(stream.cancel)
                while agent.is_alive and not stream.done():  # noqa: ASYNC110 - a crash sets no event
                    await asyncio.sleep(RECONNECT_S)
            await asyncio.sleep(RECONNECT_S)

    async def _follow(self, watch: Any) -> None:
        """Runs in the agent's process."""
        known = re.search(r"[0-9a-f-]{36}\.consul", " ".join(self.resources.of_type(CLUSTER)))
        try:
            async with aclosing(
                watch(
                    self._id,
                    self._token,
                    known[0] if known else "",
                    "",
                    EnvoyTraits((), self._splicer, is_running=bool(self.resources.by_type)),
                )
            ) as updates:
                async for resources in updates:
                    self._process.call_soon(self._apply, resources)
        except ProconsulError as error:
            log.warning("the agent refuses %s: %s", self._id, error)
            if isinstance(error, TokenRefusedError):
                self._process.call_soon(self._remove_inbound_listeners)

    def _remove_inbound_listeners(self) -> None:
        listeners = self.resources.of_type(LISTENER)
        kept = {name: row for name, row in listeners.items() if not enforces_intentions(row)}
        if kept != listeners:
            self._apply(ResourceSet({**self.resources.by_type, LISTENER: kept}))

    def _apply(self, resources: ResourceSet) -> None:
        if resources.is_partial:
            types = *resources.by_type.values(), *self.resources.by_type.values()
            resources = ResourceSet.of(row for rows in types for row in rows.values())
        self.resources = resources
        process = self._process
        self.secrets.update(resources.of_type(SECRET))
        listeners = [self._get(LISTENER, name) for name in resources.of_type(LISTENER)]
        self._listeners = {rules.address(row): row for row in listeners}
        for address in self._ports.keys() - self._listeners.keys():
            self._ports.pop(address).close()
        for address in self._listeners.keys() - self._ports.keys():
            with suppress(OSError):
                factory = partial(tcp.TcpStream, lambda new: process.create_task(self._serve(new)))
                self._ports[address] = process.host.listen(process, "tcp", address, factory)
        self._filters.cache_clear()
        self._leased.update(self._listeners)
        clusters = (self._get(CLUSTER, name) for name in resources.of_type(CLUSTER))
        checked = {cluster.name: cluster for cluster in clusters if cluster.health_checks}
        if plan := checked.pop(SPLICER, None):
            self.tunnels.update(plan)
        for name in list(self._checked):
            if self._checked[name].cluster != checked.get(name):
                self._checked.pop(name).stop()
        for name, cluster in checked.items():
            if name not in self._checked:
                self._checked[name] = CheckedCluster(process, cluster, self._ask)
            self._checked[name].update(self._assignment(cluster))

    def _assignment(self, cluster: Any) -> Any:
        is_dynamic = cluster.type == cluster.EDS
        return self._get(ENDPOINT, cluster.name) if is_dynamic else cluster.load_assignment

    def _get(self, type_url: str, name: str) -> Any:
        if (resource := self.resources.of_type(type_url).get(name)) is None:
            raise StreamError(f"no {type_url.rpartition('.')[2]} {name}")
        return rules.decode(type_url, resource.body)

    def _select(self, address: Address, *hello: Any) -> tuple[Any, dict[str, Any]]:
        """Returns the chain for a transport, a server name and protocols, and its filters by name."""
        chain = rules.select_chain(self._listeners[address], *hello)
        filters = {}
        for entry in chain.filters:
            if entry.HasField("config_discovery"):
                filters["sources"] = rules.settings(self._get(FILTER, entry.name))
            else:
                filters[entry.name.rpartition(".")[2]] = rules.settings(entry)
        return chain, filters

    async def _serve(self, stream: Any) -> None:
        try:
            listener = self._listeners.get(address := stream.local_address)
            if listener is None or await stream.peek() is None:
                stream.abort()
                return
            trail = stream.transport.trail
            if listener.stat_prefix == STATISTICS:
                await self._dial_relay(stream, address)
                return
            caller = ""
            is_transit = rules.expects_mark(listener)
            if is_transit and await stream.read_exactly(len(MARK)) != MARK:
                raise StreamError("no PROXY header")
            hello = await _inspect(stream) if listener.listener_filters else _NOT_TLS
            if address not in self._listeners:
                raise StreamError("the listener is gone")
            chain, filters = self._filters(address, *hello)
            self._leased.track(address, chain, stream)
            if chain.HasField("transport_socket"):
                stream, caller = await self._secure(stream, chain.transport_socket, accepts=True)
            if self._process is self._process.host.running.get("gateway"):
                trail = self._extend(trail, address, hello[1], is_transit)
            await self._filter(stream, filters, hello[1], caller, trail)
        except (ProconsulError, TimeoutError) as error:
            log.info("%s closes a connection: %s", self._id, error)
            stream.abort()

    async def _dial_relay(self, stream: Any, address: Address) -> None:
        """Runs a dialling listener. The only field of the PROXY header completes the cluster's name."""
        chain, filters = self._filters(address, *_NOT_TLS)
        self._leased.track(address, chain, stream)
        header = await stream.read_exactly(len(MARK))
        label = (await stream.read_exactly(int.from_bytes(header[-2:])))[15:].decode()
        template = filters["set_filter_state"].on_new_connection[0].format_string
        cluster = re.sub("%.*%", label, template.text_format_source.inline_string)
        await self._forward(stream, cluster, filters["tcp_proxy"], stream.transport.trail)

    def _extend(self, trail: Trail, address: Address, name: str, is_transit: bool) -> Trail:
        """Records that a stream has arrived at a listener of this gateway."""
        host = self._process.host
        is_internal = address[0].startswith("127.") and trail.gateways[-1:] == (host,)
        gateways = trail.gateways if is_transit or is_internal else (*trail.gateways, host)
        trail = Trail(trail.origin, name or trail.name, gateways, trail.transits + is_transit)
        host.network.trails[trail] = self._process.time()
        if len(gateways) > HOPS_MAX:
            raise StreamError("a loop")
        return trail

    async def _filter(
        self, stream: Any, filters: dict[str, Any], server_name: str, caller: str, trail: Trail
    ) -> None:
        cluster = ""
        for kind, settings in filters.items():
            match kind:
                case "sni_cluster":
                    cluster = server_name
                case "sources":
                    if not rules.admits(settings.rules, stream.peer.address[0], server_name):
                        raise StreamError(f"RBAC denies {stream.peer.address[0]}")
                case "rbac":
                    if not rules.allows(settings.rules, caller):
                        raise StreamError(f"RBAC denies {caller}")
                case "single_identity":
                    if not rules.admits_names(settings, [caller]):
                        raise StreamError(f"{caller} is no identity of this branch or peer")
                case "http_connection_manager" if settings.HasField("rds"):
                    await self._route_request(stream, settings, caller, trail)
                    return
                case "direct_response" | "http_connection_manager":
                    stream.write_nowait(rules.response(filters))
                    break
                case "tcp_proxy":
                    await self._forward(stream, cluster or settings.cluster, settings, trail)
                    return
                case "connection_limit":
                    pass
                case unknown:
                    raise NotImplementedError(f"the model of Envoy has no filter {unknown}")
        await stream.aclose()

    async def _forward(self, stream: Any, cluster: str, proxy: Any, trail: Trail) -> None:
        attempts = proxy.max_connect_attempts.value or 1
        _join(stream, await self._connect(cluster, attempts, proxy.backoff_options, trail))

    async def _route_request(self, stream: Any, manager: Any, caller: str, trail: Trail) -> None:
        head = await stream.read()
        headers = envoy_requests.parse_request(head)
        (host,) = self._get(ROUTE, manager.rds.route_config_name).virtual_hosts
        route = envoy_requests.select_route(host, headers)
        if not envoy_requests.passes_filters(manager, host, caller, headers):
            stream.write_nowait(b"HTTP/1.1 403 Forbidden\r\n\r\n")
            await stream.aclose()
            return
        retries = route.route.retry_policy
        attempts = retries.num_retries.value + 1
        upstream = await self._connect(route.route.cluster, attempts, retries.retry_back_off, trail)
        upstream.write_nowait(head)
        _join(stream, upstream)

    def _ask(
        self, address: Address, marks: int, name: str, trail: Trail, proxy: Host | None = None
    ) -> bytes | None:
        """Returns the response to a ClientHello behind so many PROXY headers, or None if it is lost.

        This follows the network and each Envoy's resources without sending packets, because checks would
        otherwise take most of the CPU time.
        """
        host = proxy or self._process.host
        if (target := host.network.route(host, address)) is None:
            return None
        port = target.port_at("tcp", address)
        if isinstance(envoy := port and getattr(port.process, "program", None), Envoy):
            with suppress(StreamError):
                return envoy._respond(host.address, port.getsockname(), marks, name, trail)
        return b""

    def _respond(
        self, source: str, address: Address, marks: int, name: str, trail: Trail
    ) -> bytes | None:
        if address not in self._listeners:
            if tunnel := self.tunnels.proxied(address):
                return self._ask(tunnel.target, marks, name, trail, tunnel.proxy)
            return self.tunnels.respond(address)
        is_transit = rules.expects_mark(self._listeners[address])
        if (marks := marks - is_transit) < 0:
            return b""
        trail = self._extend(trail, address, name, is_transit)
        _, filters = self._filters(address, *(_NOT_TLS if marks else ("tls", name, ())))
        if "sources" in filters and not rules.admits(filters["sources"].rules, source, name):
            return b""
        if "tcp_proxy" not in filters:
            return rules.response(filters)
        cluster = self._member(name if "sni_cluster" in filters else filters["tcp_proxy"].cluster)
        self._picks[cluster] += 1
        address, added = self._pick(cluster, self._picks[cluster])
        return self._ask(address, marks + added, name, trail)

    def _member(self, name: str, ejected: Container[str] = ()) -> str:
        """Returns the first healthy member of an aggregate, or its last. Any other cluster is `name`."""
        kind = self._get(CLUSTER, name).cluster_type
        if not kind.name.endswith(".aggregate"):
            return name
        members = rules.settings(kind).clusters
        remaining = (member for member in members if member not in ejected)
        return next(filter(self._is_healthy, remaining), members[-1])

    def _is_healthy(self, name: str) -> bool:
        if name in self._checked:
            return bool(self._checked[name].healthy())
        return rules.has_healthy(self._assignment(self._get(CLUSTER, name)))

    def _pick(self, name: str, turn: int, attempt: int = 0) -> tuple[Address, int]:
        """Returns an endpoint of a cluster, and the number of PROXY headers that it gets."""
        if checked := self._checked.get(name):
            endpoints = checked.usable()
        else:
            cluster = self._get(CLUSTER, name)
            assignment = self._assignment(cluster)
            may_panic = cluster.common_lb_config.healthy_panic_threshold.value or not self.is_strict
            is_used = may_panic or rules.has_healthy(assignment)
            endpoints = [(at, 0) for at in rules.usable(assignment) if is_used]
            if relays := rules.relays(cluster, assignment):  # Envoy ejects one that fails.
                endpoints = [relays[attempt % len(relays)]]
        if not endpoints:
            raise StreamError(f"{name}: no endpoints")
        return endpoints[turn % len(endpoints)]

    async def _connect(self, target: str, attempts: int, backoff: Any, trail: Trail) -> Any:
        problem = ""
        ejected: set[str] = set()
        name = self._member(target)
        self._picks[name] = first = self._picks[name] + 1
        for attempt in range(attempts):
            name = self._member(target, ejected)
            cluster = self._get(CLUSTER, name)
            deadline = (
                self._process.time() + (cluster.connect_timeout.ToMilliseconds() or 5000) / 1000
            )
            address, marks = self._pick(name, first + attempt, attempt)
            try:
                stream = await tcp.connect(address, deadline)
                stream.transport.peer.trail = trail
                if checked := self._checked.get(name):
                    checked.note_traffic()
                if marks:
                    stream.write_nowait(MARK * marks)
                if cluster.HasField("transport_socket"):
                    stream, _ = await self._secure(stream, cluster.transport_socket, accepts=False)
                return stream
            except ProconsulError as error:
                problem = str(error)
                if self.is_strict:
                    ejected.add(name)
                await asyncio.sleep(backoff.base_interval.ToMilliseconds() / 1000)
        raise StreamError(f"{name}: {problem}")

    async def _secure(self, stream: Any, socket: Any, *, accepts: bool) -> tuple[Any, str]:
        return await secure(stream, socket, self.secrets, accepts=accepts)


def _join(downstream: Any, upstream: Any) -> None:
    downstream.attach(_Relay(upstream))
    upstream.attach(_Relay(downstream))


class _Relay:
    """Writes what one stream receives to another one."""

    def __init__(self, target: Any) -> None:
        self._target = target

    def data_received(self, data: bytes) -> None:
        try:
            self._target.write_nowait(data)
        except StreamError:
            self._target.abort()

    def eof_received(self) -> None:
        current().create_task(self._target.aclose())

    def connection_lost(self, _error: Exception) -> None:
        self._target.abort()


async def _inspect(stream: tcp.TcpStream) -> tuple[str, str, tuple[str, ...]]:
    """Returns the transport, the server name and the protocols."""
    if not (header := await stream.peek_bytes(5)).startswith(b"\x16"):
        return _NOT_TLS
    return "tls", *rules.parse_hello(await stream.peek_bytes(5 + int.from_bytes(header[3:])))
