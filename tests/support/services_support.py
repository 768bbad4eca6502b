"""What tests of an agent's services share: a catalog in memory, a clock that stands still, tokens, checks."""

from copy import replace
from dataclasses import dataclass, field
from typing import Any

from proconsul.agent.checks.probes import CheckSpec
from proconsul.agent.sync.catalog_writer import NodeIdentity
from proconsul.agent.tokens import AgentTokenKind, AgentTokens
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.definitions import CheckType
from proconsul.domain.error_decoder import remote_error
from proconsul.domain.errors import PermissionDeniedError
from proconsul.rpc import methods
from proconsul.rpc.table import Empty, Method
from proconsul.util.errors import ProconsulError, RemoteError

NODE = NodeIdentity("dc1", "web", "11111111-2222-3333-4444-555555555555", "10.0.0.1")


def tokens(*, agent: str = "", default: str = "") -> AgentTokens:
    """The agent's own tokens."""
    found = AgentTokens()
    found.load({AgentTokenKind.AGENT: agent, AgentTokenKind.DEFAULT: default}, {})
    return found


async def all_permissions(_token: str) -> Authorizer:
    """The permissions of every token if ACLs are disabled."""
    return EVERYTHING


def check_spec(check_id: str, *, token: str = "", output_max: int = 4096, **how: Any) -> CheckSpec:
    """A check that runs as `how` says. Durations are in seconds (`interval_s`)."""
    in_ns = {f"{n[:-2]}_ns": int(how.pop(n) * 1e9) for n in list(how) if n.endswith("_s")}
    return CheckSpec(check_id, CheckType(**how, **in_ns), token, output_max)


class RefusedError(RemoteError):
    """As an error that came over RPC."""


@dataclass
class FakeClock:
    """`util.clock.Clock`, set by hand."""

    at: float = 100.0
    unix: float = 1_000_000.0

    def monotonic(self) -> float:
        return self.at

    def wall(self) -> float:
        return self.unix


@dataclass
class FakeCatalog:
    """One node's part of the catalog. `fail` is asked before every call."""

    node: c.Node | None = None
    services: dict[str, c.NodeService] = field(default_factory=dict)
    checks: dict[str, c.HealthCheck] = field(default_factory=dict)
    calls: list[tuple[str, Any]] = field(default_factory=list)
    errors: dict[str, ProconsulError] = field(default_factory=dict)
    """By service or check id, or by method."""

    def __call__(self, method: Method, request: Any) -> Any:
        """Looks `call` up every time, because tests replace it."""
        return self.call(method, request)

    async def call(self, method: Method, request: Any) -> Any:
        self.calls.append((method, request))
        if (error := self.errors.get(method)) is not None:
            raise error
        match method:
            case methods.CATALOG_NODE_SERVICE_LIST:
                services = list(self.services.values())
                listed = c.NodeServiceList(self.node, services)
                return c.IndexedNodeServiceList(node_services=listed, index=1)
            case methods.HEALTH_NODE_CHECKS:
                return c.IndexedHealthChecks(health_checks=list(self.checks.values()), index=1)
            case methods.CATALOG_REGISTER:
                self._register(request)
            case methods.CATALOG_DEREGISTER:
                self._deregister(request)
        return Empty()

    def _register(self, request: c.RegisterRequest) -> None:
        service = request.service
        if service is not None and (error := self.errors.get(service.id)) is not None:
            raise error
        if request.changes_node(self.node):
            self.node = request.as_node()
        if service is not None:
            self.services[service.id] = replace(service, modify_index=7)
        for check in [*(request.checks or ()), *([request.check] if request.check else ())]:
            if (error := self.errors.get(check.check_id)) is not None:
                raise error
            if check.service_id and check.service_id not in self.services:
                raise RefusedError("Missing service registration")
            self.checks[check.check_id] = check

    def _deregister(self, request: c.DeregisterRequest) -> None:
        name = request.service_id or request.check_id
        if (error := self.errors.get(name)) is not None:
            raise error
        if request.service_id:
            if self.services.pop(request.service_id, None) is None:
                raise remote_error(f"Unknown service '{request.service_id}'")
            self.checks = {
                i: check
                for i, check in self.checks.items()
                if check.service_id != request.service_id
            }
        else:
            self.checks.pop(request.check_id, None)


def denied() -> ProconsulError:
    return PermissionDeniedError()
