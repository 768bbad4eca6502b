"""Services and checks as they are registered with this agent, and kept across restarts.

Registering turns a definition into local state, running checks and, if asked, a file in the data
directory (agent/agent.go, `AddService`, `AddCheck`, `persistService`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import replace
from functools import partial

from proconsul.agent.capacity import check_claim
from proconsul.agent.checks.aliases import AliasChecks
from proconsul.agent.checks.exposed import ExposedChecks
from proconsul.agent.checks.probes import AgentTls, CheckSpec, Probes
from proconsul.agent.checks.runner import CheckRunner
from proconsul.agent.local_state import LocalState, LocalStateError
from proconsul.agent.services.central_config import CentralConfig
from proconsul.agent.services.definitions import (
    Defined,
    check_spec,
    defined_by,
    require_capacity,
    require_runnable,
    require_short_id,
)
from proconsul.agent.services.external_targets import ConfiguredTargets
from proconsul.agent.services.maintenance import Maintenance
from proconsul.agent.services.persisted import Persisted, Registration
from proconsul.agent.services.resumption import REPORT_GRACE_S, Resumed
from proconsul.agent.services.sidecars import checks_proxy_port, expand_sidecar, sidecar_id
from proconsul.agent.services.stored import LOCAL, StoredCheck, StoredReport, StoredService
from proconsul.agent.tokens import AgentTokens
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain.catalog.definitions import (
    CheckDefinition,
    CheckType,
    ServiceDefinition,
    UnknownIdError,
)
from proconsul.domain.catalog.types import (
    CRITICAL,
    PASSING,
    STOPPING_PREFIX,
    HealthCheck,
    NodeService,
)
from proconsul.domain.mesh.config_entries.messages import ServiceConfigResponse
from proconsul.domain.requirements import unsupported_in_service
from proconsul.mesh.admin_ports import AdminPorts
from proconsul.reads.agent_cache.cache import ResolveAuthorizer
from proconsul.rpc.caller import RpcCaller
from proconsul.runtime.scheduler import checkpoint
from proconsul.runtime.scope import TaskScope
from proconsul.util.clock import Clock, Rng
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")


class Registrations:
    """Everything that is registered here. Once the agent runs, changes are made within `in_order`."""

    def __init__(
        self,
        settings: RuntimeConfig,
        state: LocalState,
        caller: RpcCaller,
        tokens: AgentTokens,
        scope: TaskScope,
        rng: Rng,
        clock: Clock,
        resolve: ResolveAuthorizer,
        tls: AgentTls | None = None,
    ) -> None:
        """Checks run in `scope`. `resolve` decides which services alias checks may follow."""
        self._settings = settings
        self._state = state
        self._clock = clock
        self._files = Persisted(settings.data_path)
        self.flushed = self._files.flushed
        self._resumed = Resumed()
        self._changing = asyncio.Lock()
        self.from_files: set[str] = set()
        """The IDs of the services whose present registration comes from the configuration."""
        self.exposed = ExposedChecks(state, self._spec, settings.ports.expose_range)
        is_protected = settings.acl.enabled and not settings.acl.allows_by_default
        self.admin_ports = AdminPorts(settings.addresses.advertise) if is_protected else None
        self.targets = ConfiguredTargets(state)
        self._probes = Probes(
            tls=tls,
            routed=self.exposed.routed,
            admin_ports=self.admin_ports,
            is_switching=self.exposed.is_switching,
            is_of_proxy=partial(checks_proxy_port, state),
            target_of=self.targets.of_check,
        )
        datacenter = settings.identity.datacenter
        aliases = AliasChecks(
            datacenter=datacenter,
            state=state,
            caller=caller,
            tokens=tokens,
            update=self._result,
            authorizer_for=resolve,
        )
        self.runner = CheckRunner(
            update=self._result,
            scope=scope,
            rng=rng,
            probes=self._probes,
            follow_alias=aliases.follow,
        )
        self.central = CentralConfig(
            datacenter=datacenter,
            caller=caller,
            scope=scope,
            tokens=tokens,
            changed=state.add_service,
            files=self._files,
            enabled=settings.enable_central_service_config,
        )
        self.maintenance = Maintenance(state, self._files, clock, self.remove_check)

    async def in_order(self, change: Callable[[], Awaitable[None]]) -> None:
        """Runs one change at a time, because each waits for the disk between its checks and its effect."""
        async with self._changing:
            await change()

    def reconfigure(self, settings: RuntimeConfig) -> None:
        """Take over what a reload may change of the settings."""
        self._settings = settings
        self._state.discard_output = settings.checks.discard_output

    def _spec(self, check_id: str) -> CheckSpec | None:
        return self.runner.spec(check_id)

    def _result(self, check_id: str, status: str, output: str) -> None:
        self._state.update_check(check_id, status, output, self._clock.monotonic())

    # -- services --------------------------------------------------------------------------

    async def register_services(
        self,
        definitions: Sequence[ServiceDefinition],
        *,
        replace_existing_checks: bool = False,
        defaults: Mapping[str, ServiceConfigResponse | None] | None = None,
    ) -> None:
        """Register or replace services that came over HTTP, and keep them. Raises `ProconsulError`.

        `defaults` has the results of `central.fetch`, by service ID.
        """
        made = [defined_by(each, self._settings, local=False) for each in definitions]
        for each in made:
            require_short_id(max(each.checks, key=len, default=""))
            before = () if replace_existing_checks else self._state.checks_of(each.service.id)
            count = len(each.checks.keys() | {check.check_id for check in before})
            require_capacity(each.service, count, each.token)
        self._state.capacity.require(claim for each in made for claim in each.claims)
        await self._files.keep(lambda files: _keep(files, made))
        for each in made:
            self._add(each, (defaults or {}).get(each.service.id), local=False)
            if replace_existing_checks:
                self._remove_other_checks(each)

    def add_service(self, definition: ServiceDefinition, *, local: bool = False) -> set[str]:
        """Register or replace a service with its checks, without a file. Raises `ProconsulError`.

        Returns the IDs of these checks.
        `local`: it comes from the configuration, whose scripts may be trusted more.
        """
        defined = defined_by(definition, self._settings, local=local)
        self._add(defined, None, local=local)
        return set(defined.checks)

    def _add(
        self, defined: Defined, defaults: ServiceConfigResponse | None, *, local: bool
    ) -> None:
        """Adds the service together with its checks. Without them, it would seem healthy for a moment."""
        service, checks, token, claims = defined
        before = {check.check_id: check for check in self._state.checks_of(service.id)}
        (self.from_files.add if local else self.from_files.discard)(service.id)
        earlier = self._state.service(service.id)
        self._state.add_service(self.central.registered(service, token, defaults), token)
        specs = {
            check_id: check_spec(check_id, how, token, self._settings, local=local)
            for check_id, (_, how) in checks.items()
        }
        is_reloaded = local and self._state.service(service.id) is earlier
        changed = [
            check_id
            for check_id, spec in specs.items()
            if not (is_reloaded and self._runs_and_passes(spec, before.get(check_id)))
        ]
        continued = [
            _with_status_of(self._with_last_report(*checks[check_id]), before.get(check_id))
            for check_id in changed
        ]
        self._state.add_checks(continued, token, now=self._clock.monotonic())
        for claim in claims:
            self._state.capacity.take(claim)
        for check_id in changed:
            self.runner.start(specs[check_id])

    def _runs_and_passes(self, spec: CheckSpec, check: HealthCheck | None) -> bool:
        """A reload leaves such a check alone. A new one would probe its device, and write to the catalog."""
        is_passing = check is not None and check.status == PASSING
        return is_passing and not spec.ttl_s and spec == self._spec(spec.check_id)

    def _remove_other_checks(self, defined: Defined) -> None:
        for check in self._state.checks_of(defined.service.id):
            if check.check_id not in defined.checks:
                self.remove_check(check.check_id)

    def with_sidecar(
        self, definition: ServiceDefinition, known: Callable[[], Mapping[str, NodeService]]
    ) -> list[ServiceDefinition]:
        """The service, and the sidecar that its definition asks for, on a port that no `known` service has.

        Raises `ProconsulError`.
        """
        earlier = {key: NodeService(id=key, port=port) for key, port in self._resumed.ports.items()}
        ports = self._settings.ports.sidecar_range
        return expand_sidecar(definition, lambda: {**earlier, **known()}, ports)

    def remove_service(self, service_id: str) -> None:
        """Raises `UnknownIdError`."""
        checks = self._state.checks_of(service_id)
        try:
            self._state.remove_service(service_id)
        except LocalStateError as error:
            raise UnknownIdError(str(error)) from error
        self.from_files.discard(service_id)
        self._files.forget_service(service_id)
        self.central.removed(service_id)
        for check in checks:
            self._forget_check(check.check_id)
        log.info("removed service: service=%s", service_id)
        sidecar = self._state.service(sidecar_id(service_id))
        if sidecar is not None and sidecar.locally_registered_as_sidecar:
            self.remove_service(sidecar.id)

    async def remove_critical(self) -> None:
        """Deregister services that were critical for longer than their checks allow.

        The check of a stopping proxy is removed after its TTL, so that it cannot outlast a failed start.
        """
        for check, critical_s in list(self._state.critical_for(self._clock.monotonic())):
            spec = self.runner.spec(check.check_id)
            if spec and check.check_id.startswith(STOPPING_PREFIX) and critical_s >= spec.ttl_s:
                self.remove_check(check.check_id)
        due = {
            check.service_id: spec
            for check, critical_s in self._state.critical_for(self._clock.monotonic())
            if check.service_id
            and (spec := self.runner.spec(check.check_id)) is not None
            and 0 < spec.deregister_after_s <= critical_s
        }
        for service_id, spec in due.items():
            if self._state.service(service_id) is not None:  # a sidecar goes with its service
                log.info(
                    "deregistering service: it has been critical for longer than"
                    " deregister_critical_service_after: service=%s check=%s timeout=%gs",
                    service_id,
                    spec.check_id,
                    spec.deregister_after_s,
                )
                self.remove_service(service_id)
                await checkpoint()

    # -- checks ----------------------------------------------------------------------------

    async def register_check(self, definition: CheckDefinition) -> None:
        """Register or replace a check that came over HTTP, and keep it. Raises `ProconsulError`."""
        require_runnable(definition, self._settings, local=False)
        check = definition.health_check(self._settings.identity.node_name)
        require_short_id(check.check_id)
        if (service := self._state.owner(check)) is not None:
            others = {other.check_id for other in self._state.checks_of(service.id)}
            require_capacity(service, len(others | {check.check_id}), definition.token)
        self._state.capacity.require([check_claim(check, definition, definition.token, service)])
        await self._files.keep(lambda files: files.check(check, definition.how(), definition.token))
        self._run(check, definition, definition.token, local=False)

    def add_check(self, definition: CheckDefinition, *, local: bool = False) -> None:
        """Register or replace a check, without a file. Raises `ProconsulError`."""
        require_runnable(definition, self._settings, local=local)
        check = definition.health_check(self._settings.identity.node_name)
        self._run(check, definition, definition.token, local=local)

    def _run(self, check: HealthCheck, how: CheckType, token: str, *, local: bool) -> None:
        check = _with_status_of(
            self._with_last_report(check, how), self._state.check(check.check_id)
        )
        self._state.add_check(check, token, now=self._clock.monotonic())
        self._state.capacity.take(check_claim(check, how, token, self._state.owner(check)))
        self.runner.start(check_spec(check.check_id, how, token, self._settings, local=local))

    def remove_check(self, check_id: str) -> None:
        """Raises `UnknownIdError`."""
        try:
            self._state.remove_check(check_id)
        except LocalStateError as error:
            raise UnknownIdError(str(error)) from error
        self._forget_check(check_id)

    def _forget_check(self, check_id: str) -> None:
        self.runner.stop(check_id)
        self._files.forget_check(check_id)
        self._files.forget_report(check_id)

    def heartbeat(self, check_id: str, status: str, output: str) -> None:
        """A TTL check reports. The report is kept, so that the check does not fail when this agent restarts.

        Raises `LocalStateError` if it is not one.
        """
        self.runner.heartbeat(check_id, status, output)
        check = self._state.check(check_id)
        spec = self.runner.spec(check_id)
        if check is None or spec is None:
            return
        expires = int(self._clock.wall() + spec.ttl_s)
        self._files.save_report(StoredReport(check_id, check.output, status, expires))

    def _with_last_report(self, check: HealthCheck, how: CheckType) -> HealthCheck:
        """The check with the status that it had before a restart."""
        report = self._files.report(check.check_id) if how.ttl_ns > 0 else None
        if report is None or report.expires <= self._clock.wall():
            status = self._resumed.statuses.get(check.check_id)
            return replace(check, status=status) if status else check
        return replace(check, status=report.status, output=report.output)

    def first_results(self) -> bool:
        """True once every probing check passes. Until then the catalog need not hear of a restart."""
        return all(
            check.status == PASSING
            for check in self._state.checks().values()
            if (spec := self.runner.spec(check.check_id)) is not None and not spec.ttl_s
        )

    # -- files of an earlier process -------------------------------------------------------

    @contextmanager
    def resuming(self, resumed: Resumed) -> Iterator[None]:
        """Within this block, checks and sidecars begin with the previous process's statuses and ports."""
        self._resumed = resumed
        self.exposed.resume(resumed.exposed_ports)
        try:
            yield
        finally:
            self._resumed = Resumed()
        for check_id in resumed.statuses:
            report = self._files.report(check_id)
            if report is not None and report.expires <= self._clock.wall():
                self.runner.expect_report(check_id, REPORT_GRACE_S)

    def restore(self) -> None:
        """Register again what was registered over HTTP before a restart."""
        for service in self._files.services():
            self._restore_service(service)
        self.central.restore()
        for check in self._files.checks():
            self._restore_check(check)

    def _restore_service(self, stored: StoredService) -> None:
        service = replace(
            stored.service, locally_registered_as_sidecar=stored.locally_registered_as_sidecar
        )
        if self._state.service(service.id) is not None:
            log.debug("service exists, not restoring from file: service=%s", service.id)
            self._files.forget_service(service.id)
            return
        if reason := unsupported_in_service(service):
            log.error("cannot restore service %s, its file is kept: %s", service.id, reason)
            return
        self.add_service(ServiceDefinition(service, token=stored.token))

    def _restore_check(self, stored: StoredCheck) -> None:
        """The check starts as critical, unless its last status or report is still valid."""
        check_id = stored.check.check_id
        how = stored.chk_type
        if self._state.check(check_id) is not None:
            log.debug("check exists, not restoring from file: check=%s", check_id)
            self._files.forget_check(check_id)
            return
        check = HealthCheck(
            check_id=check_id,
            name=stored.check.name,
            status=CRITICAL,
            notes=stored.check.notes,
            service_id=stored.check.service_id,
            type=stored.check.type,
        )
        try:
            if how is None:  # maintenance
                self.maintenance.add(check, stored.token)
                return
            if how.failures_before_warning > how.failures_before_critical:
                # Earlier versions accepted this, and it had no effect.
                how = replace(how, failures_before_warning=0)
            require_runnable(how, self._settings, local=stored.source == LOCAL)
            self._run(check, how, stored.token, local=stored.source == LOCAL)
        except ProconsulError as error:
            log.warning("Failed to restore check: check=%s error=%s", check_id, error)
            if check.service_id and self._state.service(check.service_id) is None:
                if not self._files.has_service(check.service_id):
                    self._files.forget_check(check_id)
            elif how is None:
                self._files.forget_check(check_id)
            else:  # without the check, its service would seem healthy
                failed = replace(check, output=str(error))
                self._state.add_check(failed, stored.token, now=self._clock.monotonic())


def _with_status_of(check: HealthCheck, old: HealthCheck | None) -> HealthCheck:
    """The check with the status that it had before it was registered again."""
    if old is None:
        return check
    return replace(check, status=old.status, output=old.output)


def _keep(files: Registration, services: Iterable[Defined]) -> None:
    """Write services and their checks."""
    for service, checks, token, _ in services:
        files.service(service, token)
        for check, how in checks.values():
            files.check(check, how, token)
