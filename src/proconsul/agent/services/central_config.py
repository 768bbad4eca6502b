"""Completes the proxies and gateways that are registered here with settings from config entries.

Follows `agent/service_manager.go`. A blocking query for each of them asks what `service-defaults` and
`proxy-defaults` say. The local state, and so the catalog, has the completed registration.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from copy import replace

from msgspec import Struct, field

from proconsul.agent.services.persisted import Persisted
from proconsul.agent.services.stored import StoredDefaults
from proconsul.agent.sync.refusals import is_refusal
from proconsul.agent.tokens import AgentTokens
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.error_decoder import wrap_error
from proconsul.domain.mesh.config_entries.messages import ServiceConfigResponse
from proconsul.domain.mesh.config_entries.resolve import merged, request_for, takes_defaults
from proconsul.domain.mesh.requests import ServiceConfigRequest
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.follow import follow
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.time_limit import wait_for_event
from proconsul.util.defaults import QUERY_RETRY_S
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent.manager")


class _Registered(Struct):
    """One proxy or gateway as it was registered."""

    service: NodeService
    token: str
    watch: asyncio.Task[None] | None = None
    answered: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the servers have sent the defaults, or have refused to."""
    is_cut_off: bool = False
    """True if the last query for the defaults failed because of an outage."""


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
        files: Persisted,
        enabled: bool,
    ) -> None:
        """`changed(service, token)` is called when config entries change a registered service."""
        self._datacenter = datacenter
        self._caller = caller
        self._scope = scope
        self._tokens = tokens
        self._changed = changed
        self._enabled = enabled
        self._files = files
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
        known = self._registered.get(service_id)
        request = self._request(service, token, 0)
        if (
            known is not None
            and known.is_cut_off
            and request == self._request(known.service, known.token, 0)
            and service_id in self._defaults
        ):
            return self._defaults[service_id]  # a gateway registers again whenever it starts
        try:
            response = await self._caller(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request)
        except (ProconsulError, TimeoutError) as error:
            if not (
                service.is_gateway or service.proxy.destination_service_id or is_refusal(error)
            ):
                return None  # as in Consul 1.8, it needs no server; its defaults follow later
            failure = (
                f'could not retrieve initial service_defaults config for service "{service_id}"'
            )
            raise wrap_error(failure, error, ProconsulError) from error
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
        if known is not None and request_for(known.service).name != request_for(service).name:
            self.removed(service.id)  # the defaults are those of another service
        if fetched is not None and (present is None or present.index <= fetched.index):
            self._keep(service, fetched)
        if is_new:
            self._stop(service.id)
            self._registered[service.id] = registered = _Registered(service, token)
            registered.watch = self._scope.supervise(
                f"central-config-{service.id}", lambda: self._follow(registered)
            )
        return merged(service, self._defaults.get(service.id))

    async def wait_for_defaults(self, service_id: str) -> None:
        """Waits briefly if a proxy lacks its defaults, as a new one from a file does."""
        if service_id not in self._defaults and (known := self._registered.get(service_id)):
            await wait_for_event(known.answered, 2 * QUERY_RETRY_S)

    def removed(self, service_id: str) -> None:
        """The service was deregistered."""
        self._stop(service_id)
        if self._defaults.pop(service_id, None) is not None:
            self._files.forget_defaults(service_id)

    def restore(self) -> None:
        """Completes the proxies with their defaults from before a restart.

        Envoy's bootstrap is written only once, and after a reboot that may precede contact with a server.
        """
        for stored in self._files.defaults():
            known = self._registered.get(stored.service_id)
            if known is None or request_for(known.service).name != stored.name:
                self._files.forget_defaults(stored.service_id)
                continue
            try:
                response = ServiceConfigResponse.from_wire(stored.response)
            except (ProconsulError, ValueError) as error:
                log.warning("cannot restore the defaults of proxy %s: %s", stored.service_id, error)
                continue
            response = self._defaults.setdefault(stored.service_id, response)
            self._changed(merged(known.service, response), known.token)

    def _keep(self, service: NodeService, response: ServiceConfigResponse) -> None:
        before = self._defaults.get(service.id)
        self._defaults[service.id] = response
        if before is None or merged(service, before) != merged(service, response):
            name = request_for(service).name
            self._files.save_defaults(StoredDefaults(service.id, name, response.to_wire()))

    def _stop(self, service_id: str) -> None:
        known = self._registered.pop(service_id, None)
        if known is not None and known.watch is not None:
            known.watch.cancel()

    def _concerns(self, service: NodeService) -> bool:
        return self._enabled and takes_defaults(service)

    def _request(self, service: NodeService, token: str, index: int) -> ServiceConfigRequest:
        return replace(
            request_for(service),
            datacenter=self._datacenter,
            token=token or self._tokens.agent,
            min_query_index=index,
        )

    async def _follow(self, registered: _Registered) -> None:
        service_id = registered.service.id
        complaint = ""

        def fetch(index: int) -> Awaitable[ServiceConfigResponse]:
            request = self._request(registered.service, registered.token, index)
            return self._caller(methods.CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG, request)

        def report(error: Exception) -> None:
            nonlocal complaint
            if (text := str(error) or type(error).__name__) != complaint:
                log.error("error handling service update: error watching service config: %s", text)
            complaint = text
            registered.is_cut_off = not is_refusal(error)
            if not registered.is_cut_off:
                registered.answered.set()

        async for response in follow(fetch, report):
            complaint = ""
            registered.is_cut_off = False
            before = merged(registered.service, self._defaults.get(service_id))
            self._keep(registered.service, response)
            after = merged(registered.service, response)
            if after != before:
                self._changed(after, registered.token)
            registered.answered.set()
