"""Services and checks that no request has registered: those of the files, and declared devices."""

from collections.abc import Callable, Sequence
from copy import replace

from proconsul.agent.local_state import LocalState
from proconsul.agent.services.definitions import service_id_of
from proconsul.agent.services.registrations import Registrations
from proconsul.domain.catalog.definitions import CheckDefinition, ServiceDefinition
from proconsul.domain.catalog.types import NodeService
from proconsul.runtime.scheduler import checkpoint


class ConfiguredDefinitions:
    """Remembers what the files defined last, so that a reload can remove what they no longer define."""

    def __init__(
        self, registrations: Registrations, state: LocalState, token: Callable[[], str] = str
    ) -> None:
        """`token` returns the token for definitions that have none."""
        self._token = token
        self._given: tuple[Sequence[ServiceDefinition], Sequence[CheckDefinition]] = ((), ())
        self._registrations = registrations
        self._state = state
        self._services: dict[str, NodeService] = {}
        """The configured services, by ID."""
        self._checks: set[str] = set()
        """The IDs of the configured checks, including those inside service definitions."""
        self._declared: dict[str, NodeService] = {}
        """The sidecars of the declared devices, by ID."""
        self.adopted: set[str] = set()
        """The IDs in the files that a declaration has taken over. Their definitions there are ignored."""

    def services(self) -> list[NodeService]:
        """Returns the services as the files define them, even if a request has replaced one since."""
        return list(self._services.values())

    def in_force(self) -> list[NodeService]:
        """Returns the `services` and the devices' sidecars that no request has replaced or removed."""
        own = self._declared | self._services
        return [row for key, row in own.items() if key in self._registrations.from_files]

    def declare(self, definition: ServiceDefinition) -> None:
        """Registers a device with its sidecar, in place of any in the files. Raises `ProconsulError`."""
        service, sidecar = self._registrations.with_sidecar(definition, dict)
        if self._services.pop(service.service.id, None):
            self._services.pop(sidecar.service.id, None)
            self.adopted.add(service.service.id)
        self._declared[sidecar.service.id] = sidecar.service
        self._registrations.targets.add(sidecar.service)
        for each in (service, sidecar):
            # Other checks, such as that of a drain, stay.
            earlier = {check.check_id for check in self._state.checks_of(each.service.id)}
            defined = {key for key in earlier if key in self._checks or key.startswith("service:")}
            self._checks -= defined
            for check_id in defined - self._registrations.add_service(each, local=True):
                self._registrations.remove_check(check_id)

    def undeclare(self, sidecar_id: str) -> None:
        """Forgets the sidecar of a device. It does not deregister it."""
        sidecar = self._declared.pop(sidecar_id, None)
        if sidecar and sidecar_id not in self._services:
            self._registrations.targets.remove(sidecar)

    async def apply(
        self, services: Sequence[ServiceDefinition], checks: Sequence[CheckDefinition]
    ) -> None:
        """Register these, and remove what only the last call registered. Raises `ProconsulError`."""
        given = (services, checks)
        token = self._token()
        self.adopted &= set(map(service_id_of, services))
        services = [service for service in services if service_id_of(service) not in self.adopted]
        checks = [replace(check, token=check.token or token) for check in checks]
        services = await self._with_sidecars(
            [replace(service, token=service.token or token) for service in services]
        )
        self._given = given
        by_id = {service_id_of(service): service.service for service in services}
        check_ids = {check.check_id or check.name for check in checks}
        for service_id in self._services.keys() - by_id.keys():
            if self._state.service(service_id) is not None:
                self._registrations.remove_service(service_id)
                await checkpoint()
        self._services = by_id
        self._checks |= check_ids
        self._registrations.targets.replace((self._declared | by_id).values())
        for service in services:
            added = self._registrations.add_service(service, local=True)
            check_ids |= added
            self._checks |= added  # in case a later definition is refused
            await checkpoint()
        for check_id in self._checks - check_ids:
            if self._state.check(check_id) is not None:
                self._registrations.remove_check(check_id)
        self._checks = check_ids
        for check in checks:
            self._registrations.add_check(check, local=True)
            await checkpoint()

    async def apply_token(self) -> None:
        """Registers the same definitions with the current token. Raises `ProconsulError`."""
        await self.apply(*self._given)

    async def _with_sidecars(
        self, services: Sequence[ServiceDefinition]
    ) -> list[ServiceDefinition]:
        """The services and their sidecars, each on a port of its own."""
        found: list[ServiceDefinition] = []
        known = dict(self._state.services())
        for service in services:
            expanded = self._registrations.with_sidecar(service, lambda: known)
            known.update((service_id_of(each), each.service) for each in expanded)
            found += expanded
            await checkpoint()
        return found
