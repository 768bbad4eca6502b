"""Runs a check once. Statuses and outputs are those of Consul's `agent/checks`."""

import asyncio
import os
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field

from proconsul.agent.checks.docker import DEFAULT_HOST, parse_host, run_in_container
from proconsul.agent.checks.network import (
    ALPN,
    HTTP_ALPN,
    REDIRECTS_MAX,
    ProbeError,
    external_probe,
    http2_ping,
    http_probe,
    proxy_probe,
    tcp_probe,
    udp_probe,
)
from proconsul.agent.checks.scripts import ScriptResult, run_script
from proconsul.config.tls import tls_config
from proconsul.domain.catalog.definitions import CheckType
from proconsul.domain.catalog.types import CRITICAL, PASSING, WARNING
from proconsul.mesh.admin_ports import AdminPorts
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.external_tls import context_for
from proconsul.net.outbound import tls_context
from proconsul.net.tls_config import TlsContexts
from proconsul.runtime.workers import compute, load
from proconsul.settings.agent import AgentConfig
from proconsul.settings.services import Checks
from proconsul.util.address import parse_target
from proconsul.util.errors import ConfigError
from proconsul.util.goduration import format_duration
from proconsul.util.redact import redact_password
lazy from proconsul.agent.checks.grpc_health import probe

TIMEOUT_S = 10.0
SCRIPT_TIMEOUT_S = 30.0
HTTP_TOO_MANY_REQUESTS = 429
_SECOND_NS = 1_000_000_000


@dataclass(frozen=True, slots=True)
class CheckSpec:
    """A check of this agent, and the limits within which it runs."""

    check_id: str
    how: CheckType
    token: str = field(default="", repr=False)
    """The check's own token, with which an alias of another node's service asks the servers."""
    output_max: int = Checks().output_max_size
    deregister_after_s: float = 0.0
    """Deregister the service once it was critical for this long; 0: never."""
    is_configured: bool = False
    """True if it comes from the configuration, so that an alias needs no permission to read its service."""

    @property
    def ttl_s(self) -> float:
        return self.how.ttl_ns / _SECOND_NS

    @property
    def interval_s(self) -> float:
        return self.how.interval_ns / _SECOND_NS

    @property
    def timeout_s(self) -> float:
        """0 if the definition gives none."""
        return self.how.timeout_ns / _SECOND_NS


class AgentTls:
    """The agent's own certificates for its checks (`enable_agent_tls_for_checks`)."""

    def __init__(self, context: Callable[..., ssl.SSLContext], server_name: str) -> None:
        """`context(verify, alpn="")` makes a TLS context. Certificates must be for `server_name`."""
        self.context = context
        self.server_name = server_name


def check_tls(config: AgentConfig, contexts: TlsContexts | None) -> AgentTls | None:
    """The agent's own certificates for its checks; None if checks do not show them."""
    if not config.checks.enable_agent_tls_for_checks:
        return None
    contexts = contexts or TlsContexts(tls_config(config))
    return AgentTls(contexts.for_checks, config.tls.server_name or config.node_name)


class Probes:
    """Runs checks of all types. TLS is set up once for all of them."""

    def __init__(
        self,
        tls: AgentTls | None = None,
        routed: Callable[[CheckSpec], CheckSpec] = lambda spec: spec,
        admin_ports: AdminPorts | None = None,
        is_switching: Callable[[str], bool] = lambda _check_id: False,
        is_of_proxy: Callable[[CheckSpec], bool] = lambda _spec: False,
        target_of: Callable[[CheckSpec], ExternalTarget | None] = lambda _spec: None,
    ) -> None:
        """`routed` may give a check another address before each run.

        While `is_switching` is true for a check's ID, a failure there is retried at the original address.
        `is_of_proxy` selects the TCP checks that also detect a frozen proxy.
        `target_of` returns the external service whose TLS settings a check uses.
        """
        self._is_switching = is_switching
        self._tls = tls
        self._routed = routed
        self._admin_ports = admin_ports
        self._is_of_proxy = is_of_proxy
        self._target_of = target_of

    async def probe(self, spec: CheckSpec) -> tuple[str, str]:
        """Runs a check once. Returns its status and output, also for failures."""
        routed = self._routed(spec)
        status, output = await self._run(routed)
        if status == CRITICAL and routed is not spec and self._is_switching(spec.check_id):
            return await self._run(spec)
        return status, output

    async def _run(self, spec: CheckSpec) -> tuple[str, str]:
        try:
            if spec.how.http:  # of several targets, Consul takes the first in this order
                return await self._http(spec)
            if spec.how.tcp:
                return await self._tcp(spec)
            if spec.how.udp:
                await udp_probe(*parse_target(spec.how.udp), spec.timeout_s or TIMEOUT_S)
                return PASSING, f"UDP connect {spec.how.udp}: Success"
            if spec.how.grpc:
                return await self._grpc_health(spec)
            if spec.how.script_args:
                return await self._script(spec)
            if spec.how.h2ping:
                return await self._ping(spec)
        except (ProbeError, ConfigError, ValueError, OverflowError) as error:
            return CRITICAL, str(error)
        return WARNING, "checks with os_service work on Windows only"  # as in Consul

    async def _tcp(self, spec: CheckSpec) -> tuple[str, str]:
        if not spec.how.tcp_use_tls and self._is_of_proxy(spec):
            await proxy_probe(*parse_target(spec.how.tcp), spec.timeout_s or TIMEOUT_S)
            return PASSING, f"TCP connect {spec.how.tcp}: Success"
        if target := self._target_of(spec):
            await external_probe(target, spec.timeout_s or TIMEOUT_S)
            return PASSING, f"TCP+TLS connect {spec.how.tcp}: Success"
        await tcp_probe(
            *parse_target(spec.how.tcp),
            spec.timeout_s or TIMEOUT_S,
            await self._context(spec) if spec.how.tcp_use_tls else None,
            self._server_name(spec),
        )
        kind = "TCP+TLS" if spec.how.tcp_use_tls else "TCP"
        return PASSING, f"{kind} connect {spec.how.tcp}: Success"

    async def _http(self, spec: CheckSpec) -> tuple[str, str]:
        method = spec.how.method or "GET"
        target = self._target_of(spec)
        has_context = target.uses_tls if target else self._tls
        is_declared = target and target.declared_address
        response = await http_probe(
            spec.how.http,
            method=method,
            headers=spec.how.header,
            body=spec.how.body,
            tls_skip_verify=spec.how.tls_skip_verify,
            redirects_max=REDIRECTS_MAX if not spec.how.disable_redirects else 0,
            context=await self._context(spec, HTTP_ALPN) if has_context else None,
            server_name=self._server_name(spec),
            timeout_s=spec.timeout_s or TIMEOUT_S,
            output_max=spec.output_max,
            admin_ports=self._admin_ports,
            only_names=(target.host, target.verified_name) if target and is_declared else (),
        )
        text = response.body.decode("utf-8", "replace")
        status = f"{response.status} {response.reason}".rstrip()
        output = f"HTTP {method} {redact_password(spec.how.http)}: {status} Output: {text}"
        if 200 <= response.status <= 299:
            return PASSING, output
        return (WARNING if response.status == HTTP_TOO_MANY_REQUESTS else CRITICAL), output

    def _server_name(self, spec: CheckSpec) -> str:
        if target := self._target_of(spec):
            return target.verified_name
        return spec.how.tls_server_name or (self._tls.server_name if self._tls else "")

    async def _context(self, spec: CheckSpec, alpn: str = "") -> ssl.SSLContext:
        if target := self._target_of(spec):
            return await compute(context_for, target, alpn)
        skip = spec.how.tls_skip_verify
        return self._tls.context(not skip, alpn) if self._tls else await tls_context(skip, alpn)

    async def _ping(self, spec: CheckSpec) -> tuple[str, str]:
        context = await self._context(spec, ALPN) if spec.how.h2ping_use_tls else None
        address = parse_target(spec.how.h2ping)
        timeout_s = spec.timeout_s or TIMEOUT_S
        await http2_ping(*address, timeout_s, context, self._server_name(spec))
        return PASSING, "HTTP2 ping was successful"

    async def _grpc_health(self, spec: CheckSpec) -> tuple[str, str]:
        await load("proconsul.agent.checks.grpc_health")
        context = await self._context(spec, ALPN) if spec.how.grpc_use_tls else None
        await probe(spec.how.grpc, spec.timeout_s or TIMEOUT_S, context, self._server_name(spec))
        return PASSING, f"gRPC check {spec.how.grpc}: success"

    @staticmethod
    async def _script(spec: CheckSpec) -> tuple[str, str]:
        if spec.how.docker_container_id:
            result = await _in_container(spec)
        else:
            result = await run_script(
                spec.how.script_args or (), spec.timeout_s or SCRIPT_TIMEOUT_S, spec.output_max
            )
        status = {0: PASSING, 1: WARNING}.get(result.status, CRITICAL)
        return status, result.output


async def _in_container(spec: CheckSpec) -> ScriptResult:
    """Runs a script in a container. If the Docker engine hangs, the check fails.

    Consul would wait for ever, and keep the last status.
    """
    host = parse_host(os.environ.get("DOCKER_HOST") or DEFAULT_HOST)
    timeout_s = spec.timeout_s or SCRIPT_TIMEOUT_S
    try:
        async with asyncio.timeout(timeout_s):
            return await run_in_container(
                host, spec.how.docker_container_id, spec.how.script_args or (), spec.output_max
            )
    except TimeoutError:
        raise ProbeError(f"Timed out ({format_duration(timeout_s)}) running check") from None
