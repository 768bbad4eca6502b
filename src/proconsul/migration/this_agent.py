"""Rehearses the start of the agent on this machine, to find the services that would leave DNS.

It reads the configuration and the data directory with the agent's own code, runs the network checks, and asks
Consul about the tokens. It writes nothing, and runs no scripts.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

from proconsul.agent.checks.probes import CheckSpec, Probes, check_tls
from proconsul.agent.services.definitions import check_ids, require_runnable, with_defaults
from proconsul.agent.services.persisted import Persisted
from proconsul.agent.services.sidecars import expand_sidecar
from proconsul.agent.services.stored import LOCAL
from proconsul.agent.tokens import AgentTokens
from proconsul.app import build
from proconsul.client import ApiError, Client
from proconsul.client.models import ACLAuthorizationRequest, AgentCheck, AgentSelf
from proconsul.domain.acl.gateways import needs_existing_gateway
from proconsul.domain.acl.raw_envoy import raw_settings_of
from proconsul.domain.catalog.definitions import CheckType
from proconsul.domain.catalog.types import CRITICAL, PASSING, WARNING, NodeService
from proconsul.domain.requirements import unsupported_in_service
from proconsul.migration.findings import Findings
from proconsul.runtime import text_file
from proconsul.runtime.scope import run_concurrently
from proconsul.server.catalog.registration import prepared_service
from proconsul.settings.agent import AgentConfig
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal

PROBES_MAX = 32
"""How many checks run concurrently."""
_NETWORK_CHECKS = ("http", "tcp", "udp", "grpc", "h2ping")
_SEVERITY = {PASSING: 0, WARNING: 1, CRITICAL: 2}
_KEEP_TOKEN = "A token that was set through the API needs acl.enable_token_persistence"


class _Check(NamedTuple):
    how: CheckType | None
    """None for maintenance."""
    service_id: str
    token: str
    is_configured: bool


class _RemoteToken(NamedTuple):
    """The `GatewayPermissions` of a token, as the running agent reports them."""

    allows: Callable[[str, str, str], bool]

    def mesh_write(self) -> bool:
        return self.allows("mesh", "", "write")

    def service_write(self, name: str) -> bool:
        return self.allows("service", name, "write")

    def agent_read(self, node: str) -> bool:
        return self.allows("agent", node, "read")

    def reads_whole_catalog(self) -> bool:
        return self.allows("node", "", "read") and self.allows("service", "", "read")


def belongs_to(config: AgentConfig, agent: AgentSelf) -> bool:
    """Returns True if the data directory is that of the running agent, and may be read."""
    try:
        directory = Path(config.data_dir)
        list(directory.iterdir())
        node_id = config.node_id or text_file.read(directory / "node-id").strip()
    except OSError:
        return False
    return node_id == agent.config.node_id


class Rehearsal:
    """Compares the services and checks in the files with those of the running agent."""

    def __init__(self, findings: Findings, client: Client, config: AgentConfig) -> None:
        """Raises `ProconsulError` if the agent would not start, and `OSError`."""
        self._findings = findings
        self._client = client
        self._config = config
        self._tokens = AgentTokens(build.tokens_directory(config))
        self._settings = build.runtime_config(config, self._tokens)
        self._tokens.load(build.agent_tokens(config), self._tokens.read())
        self._services: dict[str, NodeService] = {}
        self._service_tokens: dict[str, str] = {}
        self._checks: dict[str, _Check] = {}
        self._files = Persisted(self._settings.data_path)
        self._allows = cache(self._authorize)
        self._read_configured()
        self._read_stored()

    def _read_configured(self) -> None:
        services, checks = build.definitions(self._config)
        for given in services:
            for each in expand_sidecar(
                given, lambda: self._services, self._settings.ports.sidecar_range
            ):
                service = with_defaults(each.service)
                token = each.token or self._tokens.registration
                self._services[service.id] = service
                self._service_tokens[service.id] = token
                for check_id, how in zip(check_ids(each), each.checks, strict=True):
                    self._checks[check_id] = _Check(how, service.id, token, True)
        for check in checks:
            token = check.token or self._tokens.registration
            self._checks[check.check_id or check.name] = _Check(
                check, check.service_id, token, True
            )

    def _read_stored(self) -> None:
        for stored in self._files.services():
            self._services.setdefault(stored.service.id, stored.service)
            self._service_tokens.setdefault(stored.service.id, stored.token)
        for row in self._files.checks():
            check = _Check(row.chk_type, row.check.service_id, row.token, row.source == LOCAL)
            self._checks.setdefault(row.check.check_id, check)

    def run(self, agent: AgentSelf) -> None:
        """Adds to the findings. Raises `ApiError`."""
        counts = agent.stats["agent"]
        self._compare("service", self._services, self._client.agent.services(), counts)
        running = self._client.agent.checks()
        self._compare("check", self._checks, running, counts)
        for service in self._services.values():
            if problem := self._service_problem(service):
                self._findings.obstacles.append(
                    f"The service {service.id} would be lost: {problem}"
                )
        probed = {}
        for check_id, check in self._checks.items():
            if problem := self._check_problem(check):
                self._findings.obstacles.append(f"The check {check_id} would not work: {problem}")
            elif check.how and check.how.kind in _NETWORK_CHECKS and check_id in running:
                probed[check_id] = check.how
            elif (
                check_id in running
                and running[check_id].status == PASSING
                and self._lacks_report(check_id)
            ):
                self._findings.obstacles.append(
                    f"The check {check_id} has only its initial status, and would be critical after a"
                    " restart: let its application report once"
                )
        asyncio.run(self._probe(probed, running))
        if self._config.acl.enabled:
            self._check_own_tokens()

    def _lacks_report(self, check_id: str) -> bool:
        how, _, _, is_configured = self._checks[check_id]
        if how is None or not how.ttl_ns or (is_configured and how.status == PASSING):
            return False
        report = self._files.report(check_id)
        return report is None or report.expires <= time.time()

    def _compare(
        self,
        noun: str,
        ours: Mapping[str, object],
        running: Mapping[str, object],
        counts: Mapping[str, str],
    ) -> None:
        """Reports the running agent's services or checks that the files lack, or that ACLs hide."""
        if len(running) < int(counts[f"{noun}s"]):
            self._findings.unchecked.append(
                f"ACLs hide {noun}s of this agent: use a token that reads its node and all services"
            )
        self._findings.obstacles += (
            f"The {noun} {lost} would be lost: it is neither in the given configuration nor in a"
            f" readable file of {self._config.data_dir}"
            for lost in sorted(running.keys() - ours.keys())
        )

    def _service_problem(self, service: NodeService) -> Refusal | None:
        try:
            prepared_service(service)
        except ProconsulError as error:
            return Refusal(str(error))
        token = self._service_tokens[service.id]
        for name in filter(None, (service.service, service.proxy.destination_service_name)):
            if not self._allows(token, "service", name, "write"):
                return _lacks(token, f"service:write on {name}")
        if refusal := unsupported_in_service(service):
            return refusal
        if needs_existing_gateway(
            service,
            self._config.node_name,
            _RemoteToken(partial(self._allows, token)),
            has_managed_ca=False,
        ):
            return _lacks(token, "mesh:write, which the first mesh gateway with this name needs")
        for setting, _ in raw_settings_of(service.proxy):
            if not self._allows(token, "mesh", "", "write"):
                return _lacks(token, f"mesh:write, which {setting} needs here")
        return None

    def _check_problem(self, check: _Check) -> Refusal | None:
        if (how := check.how) is None:
            return None
        try:
            require_runnable(how, self._settings, local=check.is_configured)
        except ProconsulError as error:
            return Refusal(f"{error}. If the agent has that as a flag, give it after --")
        own = self._services.get(check.service_id)
        if (
            own
            and check.token != self._service_tokens[own.id]
            and not self._allows(check.token, "service", own.service, "write")
        ):
            return _lacks(check.token, f"service:write on {own.service}")
        followed = self._services.get(how.alias_service)
        if not followed or how.alias_node or check.is_configured:
            return None
        if own and followed.service in (own.service, own.proxy.destination_service_name):
            return None
        may_read = self._allows(check.token, "service", followed.service, "read")
        return None if may_read else _lacks(check.token, f"service:read on {followed.service}")

    async def _probe(self, checks: dict[str, CheckType], running: dict[str, AgentCheck]) -> None:
        probes = Probes(tls := check_tls(self._config, None))
        slots = asyncio.Semaphore(PROBES_MAX)
        findings = self._findings

        async def compare(check_id: str) -> None:
            theirs = running[check_id].status
            if theirs == CRITICAL:
                findings.warnings.append(
                    f"The check {check_id} is critical, so it was not compared"
                )
                return
            status = theirs
            output = ""
            for _ in range(2):  # one failure may be chance
                async with slots:
                    status, output = await probes.probe(CheckSpec(check_id, checks[check_id]))
                if _SEVERITY[status] <= _SEVERITY[theirs]:
                    return
            # Neither the URL's password nor the response's body belongs in the report.
            output = output.partition(" Output: ")[0]
            if url := checks[check_id].http:
                output = output.replace(url, "its URL")
            if running[check_id].exposed_port:
                findings.unchecked.append(
                    f"The check {check_id} fails without its sidecar: {output}"
                )
            elif tls and self._config.auto_encrypt.tls:
                findings.unchecked.append(
                    f"The check {check_id} fails without the certificate of auto_encrypt: {output}"
                )
            else:
                findings.obstacles.append(
                    f"The check {check_id} is {theirs}, and would be {status}: {output}"
                )

        await run_concurrently("checks", map(compare, checks))

    def _check_own_tokens(self) -> None:
        config = self._config
        tokens = self._tokens
        obstacles = self._findings.obstacles
        if not self._allows(tokens.agent, "node", config.node_name, "write"):
            # The leader registers the node anyway, but signs no certificate for it.
            (obstacles if config.auto_encrypt.tls else self._findings.warnings).append(
                f"acl.tokens.agent would lack node:write on {config.node_name}. {_KEEP_TOKEN}"
            )
        if (
            config.server
            and config.datacenter != config.primary_datacenter
            and not tokens.replication
        ):
            obstacles.append(f"acl.tokens.replication would be missing. {_KEEP_TOKEN}")
        if hidden := self._visible("") - self._visible(tokens.dns or ANONYMOUS_SECRET):
            obstacles.append(
                f"DNS would not find {len(hidden)} of the names that the present default token reads, such"
                f" as {min(hidden)}: set acl.tokens.default or acl.tokens.dns. {_KEEP_TOKEN}"
            )

    def _visible(self, token: str) -> set[str]:
        """Returns the names that a token reads. For "", that is the running agent's default token."""
        client = self._client.using(token=token)
        try:
            nodes = {f"{node.node}.node" for node in client.catalog.nodes()}
            return nodes | {f"{name}.service" for name in client.catalog.services()}
        except ApiError as error:
            if error.status != 403:
                raise
            return set()

    def _authorize(self, token: str, resource: str, name: str, access: str) -> bool:
        if not self._config.acl.enabled:
            return True
        secret = token or self._tokens.default or ANONYMOUS_SECRET
        request = ACLAuthorizationRequest(resource=resource, segment=name, access=access)
        try:
            return self._client.using(token=secret).acl.authorize([request])[0].allow
        except ApiError as error:
            if (resource, error.status) == ("mesh", 400):  # Consul has had this rule since 1.11
                return self._authorize(token, "operator", name, access)
            if error.status != 403:
                raise
            return False


def _lacks(token: str, permission: str) -> Refusal:
    if token:
        return Refusal(
            f"its token was deleted, or lacks {permission}. Register it with another one"
        )
    return Refusal(
        f"it has no token, and the agent's default token would lack {permission}. {_KEEP_TOKEN}"
    )
