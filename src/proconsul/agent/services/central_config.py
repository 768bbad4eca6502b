"""Completes the proxies and gateways that are registered here with settings from config entries.

Follows `agent/service_manager.go`. A blocking query for each of them asks what `service-defaults` and
`proxy-defaults` say. The local state, and so the catalog, has the completed registration.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from proconsul.agent.tokens import AgentTokens
from proconsul.cluster.rate import Backoff
from proconsul.domain.catalog import CONNECT_PROXY, GATEWAY_KINDS, NodeService, Upstream
from proconsul.domain.config_entries.messages import ServiceConfigResponse
from proconsul.domain.mesh_requests import ServiceConfigRequest, ServiceId
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.scope import TaskScope
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent.manager")

_SERVICE = ("", "service")
"""Types of upstreams that are services. Config entries have no settings for prepared queries."""
_MERGE_DEPTH_MAX = 64


class _Registered(Struct):
    """One proxy or gateway as it was registered."""

    service: NodeService
    token: str
    watch: asyncio.Task[None] | None = None


class CentralConfig:
    """What config entries add to the registrations of this agent."""

    def __init__(
        self,
        datacenter: str,
        caller: RpcCaller,
        scope: TaskScope,
        tokens: AgentTokens,
        changed: Callable[[NodeService, str], None],
        *,
        enabled: bool,
    ) -> None:
        """`changed(service, token)` is called when config entries change a registered service."""
        self._datacenter, self._caller, self._scope = datacenter, caller, scope
        self._tokens, self._changed, self._enabled = tokens, changed, enabled
        self._registered: dict[str, _Registered] = {}
        self._defaults: dict[str, ServiceConfigResponse] = {}

    async def fetch(self, service: NodeService, token: str) -> ServiceConfigResponse | None:
        """Returns the central settings of a service; None if they do not concern it.

        Nothing is stored, since the registration may still be refused. Raises `ProconsulError` if the
        settings cannot be fetched. The service must not be registered then.
        """
        if not self._concerns(service):
            return None
        service_id = service.id or service.service
        try:
            response = await self._caller(
                methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, self._request(service, token, 0)
            )
        except (ProconsulError, TimeoutError) as error:
            raise ProconsulError(
                "could not retrieve initial service_defaults config for service "
                f'"{service_id}": {error}'
            ) from error
        return response

    def registered(
        self, service: NodeService, token: str, fetched: ServiceConfigResponse | None = None
    ) -> NodeService:
        """Returns the completed service, and follows the config entries that apply to it from now on."""
        if not self._concerns(service):
            self.removed(service.id)
            return service
        known = self._registered.get(service.id)
        is_new = known is None or (known.service, known.token) != (service, token)
        present = None if is_new else self._defaults.get(service.id)
        if fetched is not None and (present is None or present.index <= fetched.index):
            self._defaults[service.id] = fetched
        if is_new:
            self._stop(service.id)
            self._registered[service.id] = registered = _Registered(service, token)
            registered.watch = self._scope.supervise(
                f"central-config-{service.id}", lambda: self._follow(registered)
            )
        return merged(service, self._defaults.get(service.id))

    def removed(self, service_id: str) -> None:
        """The service was deregistered."""
        self._stop(service_id)
        self._defaults.pop(service_id, None)

    def _stop(self, service_id: str) -> None:
        known = self._registered.pop(service_id, None)
        if known is not None and known.watch is not None:
            known.watch.cancel()

    def _concerns(self, service: NodeService) -> bool:
        return self._enabled and (_is_sidecar(service) or service.kind in GATEWAY_KINDS)

    def _request(self, service: NodeService, token: str, index: int) -> ServiceConfigRequest:
        name, upstreams = service.service, None
        if _is_sidecar(service):
            name = service.proxy.destination_service_name
            upstreams = [
                ServiceId(up.destination_name)
                for up in service.proxy.upstreams or ()
                if up.destination_type in _SERVICE
            ]
        return ServiceConfigRequest(
            name=name,
            datacenter=self._datacenter,
            token=token or self._tokens.agent,
            upstream_ids=upstreams or None,
            min_query_index=index,
        )

    async def _follow(self, registered: _Registered) -> None:
        index, backoff = 0, Backoff(max_s=QUERY_RETRY_S)
        service_id = registered.service.id
        complaint = ""
        while True:
            request = self._request(registered.service, registered.token, index)
            try:
                response = await self._caller(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request)
            except (ProconsulError, TimeoutError) as error:
                text = str(error) or type(error).__name__
                if text != complaint:
                    log.error(
                        "error handling service update: error watching service config: %s", text
                    )
                complaint, index = text, 0
                await backoff.wait()
                continue
            backoff.reset()
            complaint = ""
            index = response.index
            before = merged(registered.service, self._defaults.get(service_id))
            self._defaults[service_id] = response
            after = merged(registered.service, response)
            if after != before:
                self._changed(after, registered.token)


def _is_sidecar(service: NodeService) -> bool:
    """True for a proxy of one instance. As in Consul, other proxies are left as they are."""
    return service.kind == CONNECT_PROXY and bool(service.proxy.destination_service_id)


def merged(service: NodeService, defaults: ServiceConfigResponse | None) -> NodeService:
    """The registration completed by `defaults`. What it sets itself stays."""
    if defaults is None:
        return service
    proxy = service.proxy
    mode = proxy.mesh_gateway.mode or defaults.mesh_gateway.mode
    by_name = {row.upstream.id: row.config for row in defaults.upstream_id_configs or ()}
    upstreams = proxy.upstreams
    if upstreams:
        upstreams = [_upstream(up, mode, by_name.get(up.destination_name)) for up in upstreams]
    expose = replace(
        proxy.expose,
        checks=proxy.expose.checks or defaults.expose.checks,
        paths=proxy.expose.paths or defaults.expose.paths,
    )
    proxy = replace(
        proxy,
        config=_filled(proxy.config, defaults.proxy_config),
        mesh_gateway=replace(proxy.mesh_gateway, mode=mode),
        expose=expose,
        upstreams=upstreams,
    )
    return replace(service, proxy=proxy)


def _upstream(up: Upstream, mode: str, config: dict[str, Any] | None) -> Upstream:
    if up.destination_type not in _SERVICE:
        return up
    gateway = replace(up.mesh_gateway, mode=up.mesh_gateway.mode or mode)
    return replace(up, mesh_gateway=gateway, config=_filled(up.config, config))


def _filled(
    own: dict[str, Any] | None, defaults: dict[str, Any] | None, depth: int = 0
) -> dict[str, Any] | None:
    """`own` with the values of `defaults` where it has none or an empty one (as imdario/mergo does)."""
    if not defaults or depth > _MERGE_DEPTH_MAX:
        return own
    found = dict(own or {})
    spellings = {str(key).lower(): key for key in found}  # proxies ignore the case of keys
    for name, value in defaults.items():
        key = name if name in found else spellings.get(str(name).lower(), name)
        mine = found.get(key)
        if isinstance(mine, dict) and isinstance(value, dict):
            found[key] = _filled(mine, value, depth + 1)
        elif not mine:
            found[key] = value
    return found
