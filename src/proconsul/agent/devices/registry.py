"""Keeps the agent's registrations equal to a plan. It touches only the devices that have changed."""

from collections.abc import Mapping

from proconsul.agent.local_state import LocalState
from proconsul.agent.services.configured import ConfiguredDefinitions
from proconsul.agent.services.registrations import Registrations
from proconsul.agent.services.sidecars import sidecar_id
from proconsul.domain.catalog.definitions import ServiceDefinition
from proconsul.domain.catalog.types import CRITICAL, HealthCheck, NodeService
from proconsul.domain.enrolment.devices import DECLARED_META, refusal_id
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST
from proconsul.mesh.envoy.settings import Settings
from proconsul.runtime.clock import SystemClock
from proconsul.runtime.scheduler import checkpoint
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal


class DeviceRegistry:
    """The registrations of declared devices. Call `apply` within `Registrations.in_order`."""

    def __init__(
        self, registrations: Registrations, configured: ConfiguredDefinitions, state: LocalState
    ) -> None:
        self._registrations = registrations
        self._configured = configured
        self._state = state
        self._served: dict[str, ServiceDefinition] = {}
        self._refused: dict[str, tuple[Refusal, str]] = {}
        """The reason and the token, by name."""

    def holder_of(self, name: str) -> int | Refusal | None:
        """Returns None if a device can have its ID, and why not otherwise.

        For an added device that it can adopt, it returns the port of the sidecar.
        """
        ids = (name, sidecar_id(name))
        found = [row for key in ids for row in self._state.services_in_any_case(key)]
        if all(map(self._is_declared, found)):
            return None
        is_added = len(found) == len(ids) and all(self._has_mark(row, MANAGED_BY) for row in found)
        service = found[0]
        sidecar = found[-1]
        settings = Settings(sidecar.proxy.config)
        if not (is_added and service.service == name and settings.text("external_host")):
            return Refusal(f"another service of this machine has the ID {service.id}")
        if not settings.text(SECRET_DIGEST):
            return Refusal(f"it has a sidecar of its own until `proconsul services move {name}`")
        return sidecar.port

    def lost(self) -> frozenset[str]:
        """Returns the devices of which a request has removed or replaced a registration."""
        ids = {name: [name, sidecar_id(name)] for name in self._served}
        ids |= {name: [refusal_id(name)] for name in self._refused}
        return frozenset(name for name, keys in ids.items() if not all(map(self._has, keys)))

    async def apply(
        self, served: Mapping[str, ServiceDefinition], refusals: Mapping[str, Refusal], token: str
    ) -> None:
        """Registers exactly these devices. Removals come first."""
        for name in self._served.keys() - served.keys():
            self._withdraw(name)
            await checkpoint()
        for name in self._refused.keys() - refusals.keys():
            del self._refused[name]
            self._remove(refusal_id(name))
        lost = self.lost()
        for name, definition in served.items():
            if name in lost or self._served.get(name) != definition:
                self._serve(name, definition)
                await checkpoint()
        for name, refusal in refusals.items():
            if name in lost or self._refused.get(name) != (refusal, token):
                self._report(name, refusal, token)
                await checkpoint()

    def _serve(self, name: str, definition: ServiceDefinition) -> None:
        """One device must not hold up the others, or the agent's start."""
        self._served[name] = definition
        try:
            self._configured.declare(definition)
        except ProconsulError as error:
            self._withdraw(name)
            self._report(name, Refusal(f"the agent cannot register it: {error}"), definition.token)

    def _withdraw(self, name: str) -> None:
        del self._served[name]
        self._configured.undeclare(sidecar_id(name))
        self._remove(sidecar_id(name), name)

    def _report(self, name: str, refusal: Refusal, token: str) -> None:
        """Registers an instance that nobody can call, whose check gives the reason to the centre."""
        self._refused[name] = refusal, token
        service = NodeService(id=refusal_id(name), service=name, meta=dict(DECLARED_META))
        self._registrations.add_service(ServiceDefinition(service, token=token), local=True)
        check = HealthCheck(
            check_id=f"service:{service.id}",
            name="The machine serves this device",
            status=CRITICAL,
            output=refusal.reason,
            service_id=service.id,
        )
        self._state.add_check(check, token, now=SystemClock().monotonic())

    def _remove(self, *service_ids: str) -> None:
        for service_id in service_ids:
            if self._has(service_id):
                self._registrations.remove_service(service_id)

    def _has(self, service_id: str) -> bool:
        service = self._state.service(service_id)
        return service is not None and self._is_declared(service)

    def _is_declared(self, service: NodeService) -> bool:
        return self._has_mark(service, DECLARED_META)

    def _has_mark(self, service: NodeService, mark: Mapping[str, str]) -> bool:
        """A request can set any metadata, so the mark counts only for the agent's own registrations."""
        is_own = service.id in self._registrations.from_files
        return is_own and mark.items() <= (service.meta or {}).items()
