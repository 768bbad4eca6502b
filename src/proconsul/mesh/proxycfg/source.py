"""The Envoy resources of the proxies of one node, kept up to date.

Importing this module loads Envoy's types, which take several MB: load it with the first proxy.
"""

import asyncio
import hmac
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from copy import replace
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec import msgpack

from proconsul.domain.acl.authorizer import Authorizer, DownPolicy
from proconsul.domain.catalog.types import (
    API_GATEWAY,
    CONNECT_PROXY,
    INGRESS_GATEWAY,
    MESH_GATEWAY,
    TERMINATING_GATEWAY,
    NodeService,
)
from proconsul.domain.errors import AclNotFoundError, DomainError
from proconsul.domain.federation.gateway_banner import Banner
from proconsul.domain.mesh.config_entries.mesh import MeshConfigEntry
from proconsul.mesh.envoy import pooled_callers, successors
from proconsul.mesh.envoy.assembly import Assembly, SharedParts
from proconsul.mesh.envoy.edge.gateway import api_gateway_resources
from proconsul.mesh.envoy.errors import ProxyDeniedError, TokenRefusedError, UnknownProxyError
from proconsul.mesh.envoy.escape_hatches import has_resources
from proconsul.mesh.envoy.exported import CLUSTER_PREFIX
from proconsul.mesh.envoy.inbound_only import inbound_only
from proconsul.mesh.envoy.ingress_gateway import ingress_gateway_resources
from proconsul.mesh.envoy.mesh_gateway import MeshGatewaySnapshot, mesh_gateway_resources
from proconsul.mesh.envoy.options import ProxyOptions, apply_options
from proconsul.mesh.envoy.registrations import exposes_servers
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.envoy.sidecar import sidecar_resources
from proconsul.mesh.envoy.terminating_gateway import terminating_gateway_resources
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.api_gateway import api_gateway_snapshot
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.ingress_gateway import ingress_gateway_snapshot
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.mesh_gateway import mesh_gateway_snapshot
from proconsul.mesh.proxycfg.queries import OWN_READER, ProxyQueries
from proconsul.mesh.proxycfg.registry import ProxyRegistry
from proconsul.mesh.proxycfg.sidecar import sidecar_snapshot
from proconsul.mesh.proxycfg.standby import ProxyState, Standby
from proconsul.mesh.proxycfg.terminating_gateway import terminating_gateway_snapshot
from proconsul.mesh.proxycfg.tokens import ReadingToken
from proconsul.runtime.polling import poll_delay_s
from proconsul.runtime.scheduler import checkpoint, run_steps
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.workers import compute
from proconsul.util.steps import Steps
lazy from proconsul.mesh.envoy.extensions.apply import apply_extensions
lazy from proconsul.mesh.envoy.extensions.plan import ExtensionPlan
lazy from proconsul.mesh.proxycfg.extensions import plan_extensions

log = logging.getLogger("proconsul.proxycfg")

PAUSE_S = 0.005
"""The least time between two snapshots of a proxy. Results that come meanwhile make one snapshot."""
SMALL_SNAPSHOT_BYTES = 16 * 1024
"""The resources of a larger snapshot are built on a thread. It has hundreds of endpoints or intentions."""
TOKEN_RECHECK_S = 300.0
"""A token is checked again after this time even if nothing changes: it may have been revoked."""
RESTRICTED_RECHECK_S = 10.0
"""The same for a token that is refused: a restore may bring it back."""
UNREAD_RECHECK_S = 1.0
BANNER_RECHECK_S = 3.0
"""How often a mesh gateway's banner is compared with the cached permissions of its token."""
CLUSTER_GRACE_S = 10.0
"""It covers a failed attempt to connect on the slowest link, after which a call needs its cluster again."""
LAST_PUSH_S = 0.2
"""The time that a stream gets to send a gateway its last banner."""
_CALLED_KINDS = (CONNECT_PROXY, TERMINATING_GATEWAY)
"""The proxies that enforce intentions."""
_WITHOUT_TOKEN = (
    "its token is refused, so it gets only intentions and anchors, and its certificate will expire:"
    " register it with a valid token, and start its Envoy with that"
)


@dataclass(frozen=True, slots=True)
class ProxyKind:
    """How proxies of one kind are configured."""

    snapshot: Callable[[NodeService, ProxyEnvironment, ProxyInputs], Steps[Any]]
    """Collects all that the configuration depends on into one value, or None if something is missing."""
    resources: Callable[[Any, Assembly], ResourceSet]
    """Builds Envoy's resources from such a value. It is pure, because it may run on a thread."""


KINDS: Mapping[str, ProxyKind] = {
    CONNECT_PROXY: ProxyKind(sidecar_snapshot, sidecar_resources),
    API_GATEWAY: ProxyKind(api_gateway_snapshot, api_gateway_resources),
    INGRESS_GATEWAY: ProxyKind(ingress_gateway_snapshot, ingress_gateway_resources),
    TERMINATING_GATEWAY: ProxyKind(terminating_gateway_snapshot, terminating_gateway_resources),
    MESH_GATEWAY: ProxyKind(mesh_gateway_snapshot, mesh_gateway_resources),
}


def _collect(
    proxy: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[tuple[Any, ProxyOptions, ExtensionPlan | None] | None]:
    """Returns the snapshot, the options and the extensions of a proxy, or None if something is missing."""
    mesh = MeshConfigEntry() if proxy.kind == MESH_GATEWAY else inputs.get(fetch.mesh)
    snapshot = yield from KINDS[proxy.kind].snapshot(proxy, agent, inputs)
    if proxy.kind == MESH_GATEWAY and snapshot and snapshot.exports:
        # Only exports make it end TLS. The settings for HTTP could remove the caller's identity.
        entry = inputs.get_section("the TLS settings", fetch.mesh)
        mesh = MeshConfigEntry(tls=entry.tls if entry else None)
    # The agent's copy of the defaults may be missing or stale, so it cannot say that there is no authorizer.
    service = _represented(proxy)
    is_extensible = proxy.kind in (CONNECT_PROXY, API_GATEWAY)
    central = inputs.get(fetch.central, service) if is_extensible else fetch.CentralSettings()
    if snapshot is None or mesh is None or central is None:
        return None
    plan = None
    if is_extensible and (central.extensions or proxy.proxy.envoy_extensions):
        plan = yield from plan_extensions(proxy, service, central, agent, inputs)
    return snapshot, ProxyOptions.of(proxy, mesh, inputs.envoy_version), plan


def _represented(proxy: NodeService) -> str:
    """Returns the service for which a proxy acts."""
    return proxy.proxy.destination_service_name if proxy.kind == CONNECT_PROXY else proxy.service


class _Builder:
    """Builds the resources of one proxy, and remembers from what."""

    def __init__(self, shared: SharedParts, envoy_version: tuple[int, ...] = ()) -> None:
        self._can_keep_callers = envoy_version >= pooled_callers.ENVOY_VERSION_MIN
        self._knows_successors = envoy_version >= successors.ENVOY_VERSION_MIN
        self._parts = Assembly(shared)
        self._parts_with_options = Assembly()
        self._parts_with_extensions: Assembly | None = None
        self._parts_with_successors = Assembly()
        self._parts_with_renewal = Assembly()
        self.plan: ExtensionPlan | None = None
        self.snapshot: Any = None
        self.options = ProxyOptions()

    async def build(
        self,
        proxy: NodeService,
        snapshot: Any,
        options: ProxyOptions,
        plan: ExtensionPlan | None = None,
    ) -> ResourceSet:
        """Most resources take less time to build than to hand to a thread."""
        self.snapshot = snapshot
        self.options = options
        self.plan = plan
        build = partial(KINDS[proxy.kind].resources, snapshot, self._parts)
        if options != ProxyOptions():
            built = await compute(lambda: apply_options(build(), options, self._parts_with_options))
        elif has_resources(proxy.proxy) or not _is_small(snapshot):
            built = await compute(build)
        else:
            built = build()
        if plan is not None:
            built = await compute(self._extend, built, plan)
        if self._knows_successors:
            update = partial(successors.with_successors, built, self._parts_with_successors)
            built = await compute(partial(update, is_extended=True)) if plan else update()
        if self._can_keep_callers and proxy.kind in _CALLED_KINDS:
            built = await self._keep_callers(built)
        # A mesh gateway selects its other clusters by server name, so a removed one would get new calls.
        prefix = CLUSTER_PREFIX if proxy.kind == MESH_GATEWAY else ""
        return replace(built, cluster_grace_s=CLUSTER_GRACE_S, grace_prefix=prefix)

    async def _keep_callers(self, built: ResourceSet) -> ResourceSet:
        keep = partial(pooled_callers.keep_callers, built, self._parts_with_renewal)
        size = sum(len(row.body) for row in pooled_callers.guarded_listeners(built))
        return keep() if size <= SMALL_SNAPSHOT_BYTES else await compute(keep)

    def _extend(self, built: ResourceSet, plan: ExtensionPlan) -> ResourceSet:
        parts = self._parts_with_extensions = self._parts_with_extensions or Assembly()
        return apply_extensions(built, self.snapshot, plan, self.options, parts)


def _is_small(snapshot: Any) -> bool:
    try:
        return len(msgpack.encode(snapshot)) <= SMALL_SNAPSHOT_BYTES
    except ValueError, TypeError, OverflowError:  # a free-form setting may have any value
        return False


def _needs_other_reader(
    proxy: NodeService,
    inputs: ProxyInputs,
    reading: ReadingToken,
    reader: str,
    *,
    is_serving: bool,
    was_served: bool,
) -> bool:
    """Returns True if the servers have refused `reader` in the last run, and `reading` has another one.

    Raises `TokenRefusedError` if nobody can read the intentions of a proxy that already `is_serving`.
    Any Envoy can claim that, so a missing permission is made up for only if it `was_served` on this stream.
    """
    may_fall_back = is_serving and proxy.kind in _CALLED_KINDS
    # A terminating gateway leaves out a service that its token could never read.
    is_denied = may_fall_back and any(
        proxy.kind == CONNECT_PROXY or query.value is not None
        for query in inputs.denied_queries(fetch.access)
    )
    if not (inputs.is_token_unknown or is_denied):
        return False
    if reader == OWN_READER:
        raise TokenRefusedError(
            "neither the proxy's token nor the agent's may read intentions, so the proxy admits nobody"
        )
    if is_denied and not was_served:
        if not reading.refuse(reader):
            raise TokenRefusedError("its token may not read intentions, so the proxy admits nobody")
        return True
    return reading.refuse(reader, may_fall_back=may_fall_back)


class ProxySource:
    """Computes the configuration of each proxy in a registry."""

    def __init__(
        self,
        environment: ProxyEnvironment,
        queries: ProxyQueries,
        registry: ProxyRegistry,
        default_token: Callable[[], str],
        authorizer: Callable[[str], Awaitable[Authorizer]],
        shared: SharedParts | None = None,
    ) -> None:
        """`default_token` reads for proxies that were registered without a token. `authorizer` says what
        the token that an Envoy shows may do. Sources with the same `shared` reuse each other's resources."""
        self._environment = environment
        self._registry = registry
        self._default_token = default_token
        self._authorizer = authorizer
        self._shared = SharedParts() if shared is None else shared
        self._standby = Standby(queries, registry, self._registered_token, self._refresh)
        self._builders: dict[_Builder, str] = {}
        """The builder of each stream, with the ID of its proxy."""

    def snapshot_of(self, proxy_id: str) -> object:
        """Returns the snapshot that a proxy's Envoy has been sent last, or None."""
        snapshots = (row.snapshot for row, owner in self._builders.items() if owner == proxy_id)
        return next(filter(None, snapshots), None)

    async def run(self) -> None:
        """Prepares the proxies that have no Envoy yet, until it is cancelled."""
        await self._standby.run(lambda service: service.kind in KINDS)

    async def _refresh(self, proxy: NodeService, state: ProxyState) -> None:
        if not await self._gained_defaults(proxy):
            collecting = _collect(proxy, self._environment, state.inputs)
            await run_steps(state.inputs.compute(state.token, collecting))

    async def watch(
        self,
        proxy_id: str,
        token: str,
        naming_domain: str = "",
        *,
        stands_by: bool = True,
        splicer_directory: str = "",
        envoy_version: tuple[int, ...] = (),
        is_running: bool = False,
    ) -> AsyncGenerator[ResourceSet]:
        """Gives the proxy's resources as soon as all of them are known, and whenever they change.

        With `stands_by`, the inputs stay current for the next Envoy. The later arguments describe Envoy.
        Raises `UnknownProxyError` or `ProxyDeniedError`, immediately or whenever it becomes true.
        """
        is_known = (is_running or not proxy_id) and self._was_registered_with(proxy_id, token)
        proxy, _ = await self._admit(proxy_id, token, is_trusted=is_known)
        with self._standby.lend(proxy, token or self._default_token(), returns=stands_by) as state:
            state.inputs.attach(naming_domain)
            state.inputs.splicer_directory = splicer_directory
            state.inputs.envoy_version = envoy_version
            following = self._follow(proxy_id, token, state, is_running=is_running)
            async with aclosing(following) as configurations:
                async for resources in configurations:
                    yield resources  # noqa: ASYNC119 - the caller uses aclosing

    async def _follow(
        self, proxy_id: str, token: str, state: ProxyState, *, is_running: bool
    ) -> AsyncGenerator[ResourceSet]:
        inputs = state.inputs
        builder = _Builder(self._shared, inputs.envoy_version)
        wake = partial(inputs.changed.set)  # it must differ from the callback of the standby
        unsubscribe = self._registry.subscribe(wake, proxy_id)
        resources = ResourceSet()
        logged: set[str] = set()
        service = _represented(self._registered(proxy_id))
        reading = ReadingToken(proxy_id, token or self._default_token())
        if state.token != self._registered_token(proxy_id):
            reading.refuse(self._registered_token(proxy_id))
        self._builders[builder] = proxy_id
        try:
            while True:
                inputs.changed.clear()
                was_served = builder.snapshot is not None
                is_serving = is_running or was_served
                proxy, is_refused = await self._admit(proxy_id, token, is_trusted=is_serving)
                if _represented(proxy) != service and is_refused:
                    raise TokenRefusedError("permission denied")
                service = _represented(proxy)
                # Gateways trust other local services, and exposed checks belong to others.
                is_isolated = proxy.kind == CONNECT_PROXY and not proxy.proxy.expose.checks
                unsubscribe()
                unsubscribe = self._registry.subscribe(wake, proxy_id if is_isolated else None)
                reader = reading.choose(
                    self._registered_token(proxy_id), is_envoy_refused=is_refused
                )
                is_restricted = is_refused or reader == OWN_READER
                inputs.withhold_leaves(is_restricted)
                owner = self._standby.owner_of(proxy)
                collecting = _collect(proxy, self._environment, inputs)
                found = await run_steps(inputs.compute(reader, collecting))
                snapshot, options, plan = found or (None, builder.options, None)
                is_unread = is_serving and reader == OWN_READER and inputs.is_token_unknown
                if reading.is_in_grace(is_unread=is_unread):
                    await wait_for_event(inputs.changed, UNREAD_RECHECK_S)
                    continue
                if _needs_other_reader(
                    proxy, inputs, reading, reader, is_serving=is_serving, was_served=was_served
                ):
                    continue
                if found and builder.snapshot is None and await self._gained_defaults(proxy):
                    continue
                if found and not is_restricted:
                    state.owner = owner
                    state.token = reader
                current_banner = partial(self._banner, proxy, token, reader)
                if (banner := await current_banner()) and snapshot is not None:
                    fault = snapshot.banner if banner is Banner.READY else None
                    snapshot = replace(snapshot, banner=fault or banner)
                built = (builder.snapshot, builder.options, builder.plan, resources.is_partial)
                if snapshot is not None and (snapshot, options, plan, is_restricted) != built:
                    resources = await builder.build(proxy, snapshot, options, plan)
                    if is_restricted:
                        resources = await compute(inbound_only, resources)
                    yield resources
                problems = {*inputs.problems, *resources.problems}
                problems |= {_WITHOUT_TOKEN} if is_restricted else set()
                for problem in problems - logged:
                    log.error("proxy %s: %s", proxy_id, problem)
                logged = problems
                recheck_s = RESTRICTED_RECHECK_S if is_restricted else TOKEN_RECHECK_S
                await self._next_change(inputs.changed, banner, current_banner, recheck_s)
        except ProxyDeniedError:
            if isinstance(builder.snapshot, MeshGatewaySnapshot):
                # Envoy keeps its routes, and would go on saying that it is ready
                refused = replace(builder.snapshot, banner=Banner.TOKEN_REFUSED)
                yield await builder.build(NodeService(MESH_GATEWAY), refused, builder.options)  # noqa: ASYNC120 - a cancelled stream needs no error
                await asyncio.sleep(LAST_PUSH_S)  # noqa: ASYNC120 - the same
            raise
        finally:
            del self._builders[builder]
            unsubscribe()
            inputs.withhold_leaves(is_withheld=False)

    def _registered_token(self, proxy_id: str) -> str:
        return self._registry.service_token(proxy_id) or self._default_token()

    async def _gained_defaults(self, proxy: NodeService) -> bool:
        """A first configuration without the defaults would replace the listeners of a running Envoy."""
        if self._environment.wait_for_defaults is not None:
            await self._environment.wait_for_defaults(proxy.id)
        return self._registry.service(proxy.id) is not proxy

    async def _banner(
        self, proxy: NodeService, envoy_token: str, reading_token: str
    ) -> Banner | None:
        """Returns None unless the proxy is a mesh gateway."""
        if proxy.kind != MESH_GATEWAY:
            return None
        try:
            if not (await self._authorizer(envoy_token)).service_write(proxy.service):
                return Banner.TOKEN_REFUSED
            authorizer = await self._authorizer(reading_token)
        except DomainError:
            return Banner.TOKEN_REFUSED
        if not (authorizer.service_read("") and authorizer.node_read("")):
            return Banner.TOKEN_LACKS_READ
        return Banner.READY if exposes_servers(proxy) else Banner.SERVERS_NOT_EXPOSED

    async def _next_change(
        self,
        changed: asyncio.Event,
        banner: Banner | None,
        current_banner: Callable[[], Awaitable[Banner | None]],
        recheck_s: float,
    ) -> None:
        """Waits until a proxy has to be looked at again."""
        loop = asyncio.get_running_loop()
        earliest = loop.time() + PAUSE_S
        recheck = loop.call_later(recheck_s, changed.set)
        try:
            while not changed.is_set() and await current_banner() is banner:
                await wait_for_event(changed, poll_delay_s(BANNER_RECHECK_S) if banner else None)
        finally:
            recheck.cancel()
        if (pause_s := earliest - loop.time()) > 0:
            await asyncio.sleep(pause_s)
        await checkpoint()

    def _was_registered_with(self, proxy_id: str, token: str) -> bool:
        """Returns True if a proxy, or any one for the empty ID, has this token in its registration.

        The secret then identifies its Envoy after a restart of the agent, even if the token is deleted.
        """
        shown = token.encode(errors="replace")
        rows = self._registry.services().values()
        names = (row.id for row in rows if row.kind in _CALLED_KINDS and proxy_id in ("", row.id))
        stored = (self._registry.service_token(name).encode(errors="replace") for name in names)
        return bool(token) and any(hmac.compare_digest(shown, secret) for secret in stored)

    async def _admit(
        self, proxy_id: str, token: str, *, is_trusted: bool
    ) -> tuple[NodeService, bool]:
        """Returns the proxy, and whether its token is refused. That raises unless Envoy `is_trusted`."""
        try:
            return await self._authorize(proxy_id, token), False
        except TokenRefusedError:
            if not is_trusted or (proxy := self._registered(proxy_id)).kind not in _CALLED_KINDS:
                raise
            return proxy, True

    async def _authorize(self, proxy_id: str, token: str) -> NodeService:
        """Returns the proxy if the token may act for its service.

        A token that may register no service at all does not learn which proxies exist.
        """
        try:
            authorizer = await self._authorizer(token)
        except AclNotFoundError as error:
            raise TokenRefusedError(str(error)) from error
        except DomainError as error:
            raise ProxyDeniedError(str(error)) from error
        denial = ProxyDeniedError if isinstance(authorizer, DownPolicy) else TokenRefusedError
        if not authorizer.service_write_any():
            raise denial("permission denied")
        service = self._registered(proxy_id)
        if not authorizer.service_write(_represented(service)):
            raise denial("permission denied")
        # Private keys are read with the registration's token, so the servers never check this one.
        if service.kind == API_GATEWAY and not authorizer.mesh_read():
            raise ProxyDeniedError('permission denied: an API gateway also needs mesh = "read"')
        return service

    def _registered(self, proxy_id: str) -> NodeService:
        service = self._registry.service(proxy_id)
        if service is None:
            raise UnknownProxyError(
                f'unknown proxy ID "{proxy_id}": register it with this agent '
                "(connect envoy -register, or PUT /v1/agent/service/register)"
            )
        if service.kind not in KINDS:
            raise UnknownProxyError(
                f'"{proxy_id}" is a service and not a proxy: use connect envoy -sidecar-for {proxy_id}'
            )
        return service
