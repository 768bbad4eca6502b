"""Services and checks as they are registered with this agent, and kept across restarts.

Registering turns a definition into local state, running checks and, if asked, a file in the data
directory (agent/agent.go, `AddService`, `AddCheck`, `persistService`).
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TypeAlias

import msgspec

from proconsul.agent.checks.aliases import AliasChecks
from proconsul.agent.checks.exposed import ExposedChecks
from proconsul.agent.checks.probes import CheckSpec, Probes
from proconsul.agent.checks.runner import CheckRunner
from proconsul.agent.config import AgentSettings
from proconsul.agent.services.central_config import CentralConfig
from proconsul.agent.services.definitions import (
    check_ids,
    check_spec,
    completed,
    require_runnable,
    service_check,
)
from proconsul.agent.services.local import LocalState, LocalStateError
from proconsul.agent.services.maintenance import Maintenance
from proconsul.agent.services.persisted import Persisted, Registration
from proconsul.agent.services.sidecars import expanded, sidecar_id
from proconsul.agent.services.stored import LOCAL, StoredCheck, StoredReport, StoredService
from proconsul.agent.tokens import AgentTokens
from proconsul.domain.catalog import CRITICAL, PASSING, HealthCheck, NodeService
from proconsul.domain.definitions import (
    CheckDefinition,
    CheckType,
    ServiceDefinition,
    UnknownIdError,
)
from proconsul.drivers.scope import TaskScope
from proconsul.rpc.caller import RpcCaller
from proconsul.util.clock import Clock, Rng
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent")

Checks: TypeAlias = dict[str, tuple[HealthCheck, CheckType]]
"""The checks of a service by ID, each with the way it is run."""


class Registrations:
    """Everything that is registered here."""

    def __init__(
        self,
        settings: AgentSettings,
        state: LocalState,
        caller: RpcCaller,
        tokens: AgentTokens,
        scope: TaskScope,
        rng: Rng,
        clock: Clock,
    ) -> None:
        """Checks run in `scope`."""
        self._settings, self._state, self._clock = settings, state, clock
        self._files = Persisted(settings.data_dir)
        self.exposed = ExposedChecks(state, self._spec, settings.expose_ports)
        self._probes = Probes(settings.check_tls, settings.grpc_probe, self.exposed.routed)
        datacenter = settings.identity.datacenter
        aliases = AliasChecks(datacenter, state, caller, tokens, self._result)
        self.runner = CheckRunner(self._result, scope, rng, self._probes, aliases.follow)
        self.central = CentralConfig(
            datacenter,
            caller,
            scope,
            tokens,
            state.add_service,
            enabled=settings.central_service_config,
        )
        self.maintenance = Maintenance(state, self._files, clock, self.remove_check)

    def reconfigure(self, settings: AgentSettings) -> None:
        """Take over what a reload may change of the settings."""
        self._state.discard_output = settings.discard_check_output
        self._probes.renew(settings.check_tls)

    def _spec(self, check_id: str) -> CheckSpec | None:
        return self.runner.spec(check_id)

    def _result(self, check_id: str, status: str, output: str) -> None:
        self._state.update_check(check_id, status, output, self._clock.monotonic())

    # -- services --------------------------------------------------------------------------

    def add_service(
        self,
        definition: ServiceDefinition,
        *,
        persist: bool,
        replace_existing_checks: bool = False,
        local: bool = False,
    ) -> None:
        """Register or replace a service with its checks. Raises `ProconsulError`.

        `local`: it comes from the configuration, whose scripts may be trusted more.
        """
        for how in definition.checks:
            require_runnable(how, self._settings, local=local)
        service, checks = self._defined(definition)
        before = {check.check_id for check in self._state.checks_of(service.id)}
        if persist:
            with self._files.registering() as files:
                _keep(files, service, checks, definition.token)
        self._state.add_service(
            self.central.registered(service, definition.token), definition.token
        )
        for check, how in checks.values():
            self._run(check, how, definition.token)
        if replace_existing_checks:
            for check_id in before - checks.keys():
                self.remove_check(check_id)

    def _defined(self, definition: ServiceDefinition) -> tuple[NodeService, Checks]:
        """The service and its checks as a definition makes them. Checks that exist keep their status."""
        service, node = completed(definition.service), self._settings.identity.node_name
        before = {check.check_id: check for check in self._state.checks_of(service.id)}
        checks: Checks = {}
        for check_id, how in zip(check_ids(definition), definition.checks, strict=True):
            check = service_check(node, service, check_id, how)
            checks[check_id] = self._with_status(check, how, before.get(check_id)), how
        return service, checks

    @asynccontextmanager
    async def services_written(
        self, definitions: Iterable[ServiceDefinition]
    ) -> AsyncIterator[None]:
        """Write the files of these services beforehand, so that `add_service` need not wait for the disk.

        Raises `NotKeptError`.
        """

        def fill(files: Registration) -> None:
            for definition in definitions:
                _keep(files, *self._defined(definition), definition.token)

        async with self._files.written_ahead(fill):
            yield

    def removals(self) -> AbstractAsyncContextManager[None]:
        """Let removals within this leave their files to the end, so that they need not wait for the disk."""
        return self._files.removing()

    def with_sidecar(
        self, definition: ServiceDefinition, known: Mapping[str, NodeService]
    ) -> list[ServiceDefinition]:
        """The service, and the sidecar that its definition asks for, on a port that no `known` service has.

        Raises `ProconsulError`.
        """
        return expanded(definition, known, self._settings.sidecar_ports)

    def remove_service(self, service_id: str) -> None:
        """Raises `UnknownIdError`."""
        checks = [check.check_id for check in self._state.checks_of(service_id)]
        try:
            self._state.remove_service(service_id)
        except LocalStateError as error:
            raise UnknownIdError(str(error)) from error
        for check_id in checks:
            self._forget_check(check_id)
        self._files.forget_service(service_id)
        self.central.removed(service_id)
        log.info("removed service: service=%s", service_id)
        sidecar = self._state.service(sidecar_id(service_id))
        if sidecar is not None and sidecar.locally_registered_as_sidecar:
            self.remove_service(sidecar.id)

    def remove_critical(self) -> None:
        """Deregister services that were critical for longer than their checks allow."""
        due = {
            check.service_id
            for check, critical_s in self._state.critical_for(self._clock.monotonic())
            if check.service_id
            and (spec := self.runner.spec(check.check_id)) is not None
            and 0 < spec.deregister_after_s <= critical_s
        }
        for service_id in due:
            log.info("deregistering service: it has been critical too long: service=%s", service_id)
            try:
                self.remove_service(service_id)
            except (ProconsulError, OSError) as error:
                log.error("cannot deregister service: service=%s error=%s", service_id, error)

    # -- checks ----------------------------------------------------------------------------

    def add_check(self, definition: CheckDefinition, *, persist: bool, local: bool = False) -> None:
        """Register or replace a check. Raises `ProconsulError`."""
        require_runnable(definition, self._settings, local=local)
        check = self._defined_check(definition)
        self._state.owner(check)
        if persist:
            with self._files.registering() as files:
                files.check(check, definition.how(), definition.token)
        self._run(check, definition, definition.token)

    def _defined_check(self, definition: CheckDefinition) -> HealthCheck:
        check = definition.health_check(self._settings.identity.node_name)
        return self._with_status(check, definition, self._state.check(check.check_id))

    def _run(self, check: HealthCheck, how: CheckType, token: str) -> None:
        self._state.add_check(check, token, now=self._clock.monotonic())
        self.runner.start(check_spec(check.check_id, how, token, self._settings))

    @asynccontextmanager
    async def check_written(self, definition: CheckDefinition) -> AsyncIterator[None]:
        """Writes the file of a check beforehand, for `add_check`. Raises `NotKeptError`."""

        def fill(files: Registration) -> None:
            files.check(self._defined_check(definition), definition.how(), definition.token)

        async with self._files.written_ahead(fill):
            yield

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
        check, spec = self._state.check(check_id), self.runner.spec(check_id)
        if check is None or spec is None:
            return
        expires = int(self._clock.wall() + spec.ttl_s)
        try:
            self._files.save_report(StoredReport(check_id, check.output, status, expires))
        except OSError as error:
            log.error("cannot keep the state of a check: check=%s error=%s", check_id, error)

    def _with_status(
        self, check: HealthCheck, how: CheckType, old: HealthCheck | None
    ) -> HealthCheck:
        """The check with the status that it had before it was registered again, or before a restart."""
        if old is not None:
            return msgspec.structs.replace(check, status=old.status, output=old.output)
        report = self._files.report(check.check_id) if how.ttl_ns > 0 else None
        if report is None:
            return check
        if report.expires <= self._clock.wall():
            self._files.forget_report(check.check_id)
            return check
        return msgspec.structs.replace(check, status=report.status, output=report.output)

    def first_results(self) -> bool:
        """True once every probing check passes. Until then the catalog need not hear of a restart."""
        return all(
            check.status == PASSING
            for check in self._state.checks().values()
            if (spec := self.runner.spec(check.check_id)) is not None and not spec.ttl_s
        )

    # -- files of an earlier process -------------------------------------------------------

    def restore(self) -> None:
        """Register again what was registered over HTTP before a restart."""
        for service in self._files.services():
            self._restore_service(service)
        for check in self._files.checks():
            self._restore_check(check)

    def _restore_service(self, stored: StoredService) -> None:
        service = msgspec.structs.replace(
            stored.service, locally_registered_as_sidecar=stored.locally_registered_as_sidecar
        )
        if self._state.service(service.id) is not None:
            log.debug("service exists, not restoring from file: service=%s", service.id)
            self._files.forget_service(service.id)
            return
        self.add_service(ServiceDefinition(service, token=stored.token), persist=False)

    def _restore_check(self, stored: StoredCheck) -> None:
        """The check starts as critical, unless it is a TTL check whose last report is still valid."""
        check_id, how = stored.check.check_id, stored.chk_type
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
                self._state.add_check(check, stored.token, now=self._clock.monotonic())
                return
            require_runnable(how, self._settings, local=stored.source == LOCAL)
            self._run(self._with_status(check, how, None), how, stored.token)
        except ProconsulError as error:
            log.warning("Failed to restore check: check=%s error=%s", check_id, error)
            self._files.forget_check(check_id)


def _keep(files: Registration, service: NodeService, checks: Checks, token: str) -> None:
    """Write a service and its checks."""
    files.service(service, token)
    for check, how in checks.values():
        files.check(check, how, token)
