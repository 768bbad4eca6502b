"""Registers a service with a TTL check, keeps the check alive, and deregisters the service."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypedDict

from proconsul.client.api import calls
from proconsul.client.errors import AgentAbsentError, ApiError
from proconsul.client.models import ServiceCheckDefinition, ServiceDefinition
from proconsul.client.recipes.routine import (
    TIMEOUT_S_MIN,
    Routine,
    is_temporary,
    is_worth_logging,
    new_backoff,
    warn,
)
from proconsul.client.recipes.shared_id import SharedId

HEARTBEATS_PER_TTL = 3


class RegistrationOptions(TypedDict, total=False):
    """The options of a registration."""

    id: str
    """Processes with one ID share an instance. Default: the name, followed by the port if there is one."""
    address: str
    port: int
    tags: Sequence[str]
    meta: Mapping[str, str]
    definition: ServiceDefinition | None
    """All other fields of the service, such as further checks or a sidecar."""
    ttl_s: float
    """How long the service stays healthy after the process has died. Default: 15."""
    deregister_after_s: float
    """How long the agent keeps the service while it is unhealthy. Default: 60, the usual minimum."""
    is_healthy: Callable[[], bool]
    """Is called before each heartbeat, and must not block. An exception counts as False."""
    fail_fast: bool
    """Raises if the agent is away at the start, unless another process has the ID. Default: True."""


class Registrant:
    """One registration: run `start`, then `keep_alive` in the background, and finally `deregister`."""

    def __init__(
        self,
        name: str,
        agent_address: str = "",
        /,
        *,
        id: str = "",
        address: str | None = None,
        port: int | None = None,
        tags: Sequence[str] | None = None,
        meta: Mapping[str, str] | None = None,
        definition: ServiceDefinition | None = None,
        ttl_s: float = 15.0,
        deregister_after_s: float = 60.0,
        is_healthy: Callable[[], bool] = lambda: True,
        fail_fast: bool = True,
    ) -> None:
        if ttl_s <= 0:
            raise ValueError(f"ttl_s must be positive, not {ttl_s}")
        definition = definition or ServiceDefinition()
        port = port or definition.port
        self.id = id or definition.id or (f"{name}-{port}" if port else name)
        self._check_id = f"service:{self.id}:heartbeat"
        self._interval_s = ttl_s / HEARTBEATS_PER_TTL
        self._is_healthy = is_healthy
        self._fail_fast = fail_fast
        self._shared_id = SharedId(agent_address, self.id)
        self._timeout_s = max(self._interval_s, TIMEOUT_S_MIN)
        self._may_exist = False
        self._is_missing = True
        heartbeat = ServiceCheckDefinition(
            check_id=self._check_id,
            name="Heartbeat",
            ttl=f"{ttl_s:g}s",
            deregister_critical_service_after=f"{deregister_after_s:g}s",
        )
        self._register = calls.agent.register_service(
            name=name,
            id=self.id,
            address=address,
            port=port,
            tags=tags,
            meta=meta,
            checks=[*definition.checks, heartbeat],
            body=definition,
        ).with_timeout_at_most(max(ttl_s, TIMEOUT_S_MIN))

    def start(self) -> Routine[None]:
        """Registers the service, or leaves that to `keep_alive` in an outage. Raises `ApiError`."""
        is_shared = yield from self._shared_id.join()
        self._may_exist = is_shared
        try:
            yield from self.register()
        except ApiError as error:
            # A worker that fails at its start would stop a whole server such as gunicorn.
            if (self._fail_fast and not is_shared) or not is_temporary(error, has_succeeded=False):
                raise
            warn(f"register {self.id}, and will try again", error)

    def register(self) -> Routine[None]:
        """Registers the service, and sends the first heartbeat. Raises `ApiError`."""
        existed, self._may_exist = self._may_exist, True
        try:
            yield self._register
        except ApiError as error:
            # After a refusal, a service with this ID is somebody else's.
            if error.status or isinstance(error, AgentAbsentError):
                self._may_exist = existed
            raise
        yield from self._send_heartbeat()
        self._is_missing = False

    def keep_alive(self) -> Routine[None]:
        """Sends heartbeats, and registers the service again if the agent has lost it."""
        backoff = new_backoff()
        yield backoff.fail() if self._is_missing else self._interval_s
        while True:
            try:
                yield from self.register() if self._is_missing else self._send_heartbeat()
            except ApiError as error:
                if is_worth_logging(backoff):
                    warn(f"send the heartbeat of {self.id}, and will try again", error)
                # For an unknown check, older agents of Consul respond with 500 and one of several messages.
                self._is_missing |= error.status in {404, 500}
                yield min(backoff.fail(), self._interval_s)
            else:
                backoff.reset()
                yield self._interval_s

    def _send_heartbeat(self) -> Routine[None]:
        try:
            status = "passing" if self._evaluate_health() else "critical"
        except Exception as error:  # noqa: BLE001 - the heartbeats must continue
            warn(f"evaluate the health of {self.id}", error)
            status = "critical"
        update = calls.agent.update_check(self._check_id, status=status)
        yield update.with_timeout(self._timeout_s)

    def _evaluate_health(self) -> bool:
        result: object = self._is_healthy()
        if isinstance(result, Awaitable):  # it would always count as True
            raise TypeError("is_healthy must return a bool, because it is never awaited")
        return bool(result)

    def deregister(self) -> Routine[None]:
        """Deregisters the service unless others have its ID. If that fails, its check expires later."""
        try:
            if self._shared_id.leave() and self._may_exist:
                yield calls.agent.deregister_service(self.id).with_timeout_at_most(self._timeout_s)
        except ApiError as error:
            warn(f"deregister {self.id}, whose check will expire", error)
        finally:
            self._shared_id.close()
