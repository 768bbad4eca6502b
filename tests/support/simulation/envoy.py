"""A model of Envoy that obeys the real xDS resources of its agent.

It has TCP listeners, filter chains by SNI and ALPN, clusters with retries, real mutual TLS, and RBAC. It
takes resources from the function behind the xDS server, with its token, instead of through gRPC. Like
Envoy, it keeps them while the agent is away or refuses it. It fails on a filter that it does not know.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
import ssl
from collections import Counter
from contextlib import aclosing, suppress
from functools import lru_cache, partial
from typing import Any

from envoy.config.core.v3.health_check_pb2 import UNHEALTHY
from google.protobuf import symbol_database

from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, SECRET, ResourceSet
from proconsul.net import tcp, trust
from proconsul.net.buffer import StreamError
from proconsul.net.tls import client_handshake, server_handshake
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError
from tests.support.simulation.kernel import current

log = logging.getLogger("proconsul.simulation.envoy")

RECONNECT_S, HANDSHAKE_S = 1.0, 10.0
_SNI, _ALPN = 0, 16


class Envoy:
    """One proxy, in the running process."""

    def __init__(self, bootstrap: bytes) -> None:
        self._process, self._id = current(), json.loads(bootstrap)["node"]["id"]
        token = re.search(rb'"x-consul-token",\s*"value": "(.*?)"', bootstrap)
        self._token = token[1].decode() if token else ""
        self.resources = ResourceSet()
        self._listeners: dict[Address, Any] = {}
        self._ports: dict[Address, Any] = {}
        self._picks = Counter[str]()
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
                watch(self._id, self._token, known[0] if known else "", "")
            ) as updates:
                async for resources in updates:
                    self._process.call_soon(self._apply, resources)
        except ProconsulError as error:
            log.warning("the agent refuses %s: %s", self._id, error)

    def _apply(self, resources: ResourceSet) -> None:
        self.resources, process = resources, self._process
        listeners = (self._get(LISTENER, name) for name in resources.of_type(LISTENER))
        self._listeners = {_address(listener): listener for listener in listeners}
        for address in self._ports.keys() - self._listeners.keys():
            self._ports.pop(address).close()
        for address in self._listeners.keys() - self._ports.keys():
            with suppress(OSError):
                factory = partial(tcp.TcpStream, lambda new: process.create_task(self._serve(new)))
                self._ports[address] = process.host.listen(process, "tcp", address, factory)

    def _get(self, type_url: str, name: str) -> Any:
        if (resource := self.resources.of_type(type_url).get(name)) is None:
            raise StreamError(f"no {type_url.rpartition('.')[2]} {name}")
        return _decode(type_url, resource.body)

    async def _serve(self, stream: Any) -> None:
        try:
            listener = self._listeners.get(stream.local_address)
            if listener is None or await stream.peek() is None:
                stream.abort()
                return
            name, protocols = await _inspect(stream) if listener.listener_filters else ("", [])
            chain, caller = _select_chain(listener, name, protocols), ""
            if chain.HasField("transport_socket"):
                stream, caller = await self._secure(stream, chain.transport_socket, accepts=True)
            await self._filter(stream, chain, name, caller)
        except (ProconsulError, TimeoutError) as error:
            log.info("%s closes a connection: %s", self._id, error)
            stream.abort()

    async def _filter(self, stream: Any, chain: Any, server_name: str, caller: str) -> None:
        cluster = ""
        for entry in chain.filters:
            settings = _settings(entry)
            match entry.name.removeprefix("envoy.filters.network."):
                case "sni_cluster":
                    cluster = server_name
                case "rbac":
                    if not _allows(settings.rules, caller):
                        raise StreamError(f"RBAC denies {caller}")
                case "direct_response":
                    stream.write_nowait(settings.response.inline_string.encode())
                    break
                case "tcp_proxy":
                    upstream = await self._connect(cluster or settings.cluster, settings)
                    stream.attach(_Relay(upstream))
                    upstream.attach(_Relay(stream))
                    return
                case "connection_limit":
                    pass
                case unknown:
                    raise NotImplementedError(f"the model of Envoy has no filter {unknown}")
        await stream.aclose()

    async def _connect(self, name: str, proxy: Any) -> Any:
        cluster, problem = self._get(CLUSTER, name), "no endpoints"
        if cluster.HasField(
            "cluster_type"
        ):  # an aggregate, whose first member is the best healthy one
            return await self._connect(_settings(cluster.cluster_type).clusters[0], proxy)
        is_dynamic = cluster.type == cluster.EDS
        addresses = _usable(self._get(ENDPOINT, name) if is_dynamic else cluster.load_assignment)
        self._picks[name] = first = self._picks[name] + 1
        for attempt in range((proxy.max_connect_attempts.value or 1) if addresses else 0):
            deadline = self._process.time() + cluster.connect_timeout.ToMilliseconds() / 1000
            try:
                stream = await tcp.connect(addresses[(first + attempt) % len(addresses)], deadline)
                if cluster.HasField("transport_socket"):
                    stream, _ = await self._secure(stream, cluster.transport_socket, accepts=False)
                return stream
            except ProconsulError as error:
                problem = str(error)
                await asyncio.sleep(proxy.backoff_options.base_interval.ToMilliseconds() / 1000)
        raise StreamError(f"{name}: {problem}")

    async def _secure(self, stream: Any, socket: Any, *, accepts: bool) -> tuple[Any, str]:
        """Returns the stream with TLS, and the peer's SPIFFE ID."""
        settings = _settings(socket)
        common, deadline = settings.common_tls_context, self._process.time() + HANDSHAKE_S
        validation = common.combined_validation_context
        roots = self._get(SECRET, validation.validation_context_sds_secret_config.name)
        leaf = self._get(SECRET, common.tls_certificate_sds_secret_configs[0].name).tls_certificate
        sources = roots.validation_context.trusted_ca, leaf.certificate_chain, leaf.private_key
        context = _context(accepts, *(source.inline_string for source in sources))
        if accepts:
            stream = await server_handshake(stream, context, deadline=deadline)
        else:
            stream = await client_handshake(
                stream, context, deadline=deadline, server_name=settings.sni, needed_name=None
            )
        peer = dict(stream._ssl.getpeercert()["subjectAltName"]).get("URI", "")
        names = validation.default_validation_context.match_typed_subject_alt_names
        if names and not any(_matches(name.matcher, peer) for name in names):
            stream.abort()
            raise StreamError(f"the certificate of {peer} is not accepted")
        return stream, peer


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


@lru_cache(1024)
def _decode(type_url: str, body: bytes) -> Any:
    return symbol_database.Default().GetSymbol(type_url.rpartition("/")[2]).FromString(body)


def _settings(extension: Any) -> Any:
    return _decode(extension.typed_config.type_url, extension.typed_config.value)


def _address(owner: Any) -> Address:
    return owner.address.socket_address.address, owner.address.socket_address.port_value


@lru_cache(64)
def _context(accepts: bool, roots: str, chain: str, key: str) -> ssl.SSLContext:
    if accepts:
        context = trust.server_context([roots], verify=True)
        context.num_tickets = 0
    else:
        context = trust.client_context([roots], check_name=False)
    trust.load_pair(context, chain, key)
    return context


def _usable(assignment: Any) -> list[Address]:
    """Returns the healthy endpoints of the first priority that has some, or else all (panic mode)."""
    groups = [group.lb_endpoints for group in assignment.endpoints]
    healthy = ([row for row in group if row.health_status != UNHEALTHY] for group in groups)
    chosen = next(filter(None, healthy), [row for group in groups for row in group])
    return [_address(row.endpoint) for row in chosen]


async def _inspect(stream: tcp.TcpStream) -> tuple[str, list[str]]:
    """Returns the server name and the protocols of a ClientHello (RFC 8446, 4.1.2)."""
    if (header := await stream.peek_bytes(5))[0] != 0x16:
        return "", []
    rest = (await stream.peek_bytes(5 + int.from_bytes(header[3:])))[43:]
    for width in (1, 2, 1):  # the session, the ciphers and the compression methods
        _, rest = _vector(rest, width)
    rest, extensions, protocols = rest[2:], {_SNI: b"", _ALPN: b""}, []
    while rest:
        kind = int.from_bytes(rest[:2])
        extensions[kind], rest = _vector(rest[2:], 2)
    rest = extensions[_ALPN][2:]
    while rest:
        protocol, rest = _vector(rest, 1)
        protocols.append(protocol.decode())
    return extensions[_SNI][5:].decode().lower(), protocols


def _vector(data: bytes, width: int) -> tuple[bytes, bytes]:
    end = width + int.from_bytes(data[:width])
    return data[width:end], data[end:]


def _select_chain(listener: Any, name: str, protocols: list[str]) -> Any:
    """The most specific server name decides first, and then the protocol."""
    wildcards = [f"*{name[at:]}" for at, character in enumerate(name) if character == "."]
    chains = list(listener.filter_chains)
    for field, values in (
        ("server_names", [name, *wildcards]),
        ("application_protocols", protocols),
    ):
        listed = [(chain, getattr(chain.filter_chain_match, field) or [None]) for chain in chains]
        fitting = ([chain for chain, own in listed if value in own] for value in (*values, None))
        chains = next(filter(None, fitting), [])
    return chains[0] if chains else listener.default_filter_chain


def _allows(rules: Any, caller: str) -> bool:
    principals = (entry for policy in rules.policies.values() for entry in policy.principals)
    return any(_is_principal(entry, caller) for entry in principals) == (
        rules.action == rules.ALLOW
    )


def _is_principal(principal: Any, caller: str) -> bool:
    match principal.WhichOneof("identifier"):
        case "and_ids":
            return all(_is_principal(part, caller) for part in principal.and_ids.ids)
        case "not_id":
            return not _is_principal(principal.not_id, caller)
        case "authenticated":
            return _matches(principal.authenticated.principal_name, caller)
        case unknown:
            raise NotImplementedError(f"the model of Envoy has no principal {unknown}")


def _matches(matcher: Any, text: str) -> bool:
    pattern = {
        "exact": re.escape(matcher.exact),
        "prefix": f"{re.escape(matcher.prefix)}.*",
        "suffix": f".*{re.escape(matcher.suffix)}",
        "safe_regex": matcher.safe_regex.regex,
    }[matcher.WhichOneof("match_pattern")]
    return re.fullmatch(pattern, text, re.IGNORECASE if matcher.ignore_case else 0) is not None
