"""The external targets that the agent's configuration files define with TLS, and those of declared devices.

The agent reads a target's files, and sends their content to the proxy. If a registration by the API could
name them, any service's token could obtain the agent's own key.
"""

from collections.abc import Iterable

from proconsul.agent.checks.probes import CheckSpec
from proconsul.agent.local_state import LocalState
from proconsul.domain.catalog.types import NodeService
from proconsul.mesh.envoy.external_target import ExternalTarget


class ConfiguredTargets:
    """Finds the target of a sidecar or of a check."""

    def __init__(self, state: LocalState) -> None:
        self._state = state
        self._targets: dict[tuple[str, str], ExternalTarget] = {}
        """The key is the service's name and ID, because ACLs protect only the name."""

    def replace(self, services: Iterable[NodeService]) -> None:
        """Keeps only the targets of these services, none of which may come from a request."""
        self._targets = {}
        for service in services:
            self.add(service)

    def add(self, sidecar: NodeService) -> None:
        """Adds or replaces the target of a service that does not come from a request."""
        proxy = sidecar.proxy
        target = ExternalTarget.from_config(proxy.config, proxy.local_service_port)
        if target and (target.uses_tls or target.declared_address):
            self._targets[_key(sidecar)] = target

    def remove(self, sidecar: NodeService) -> None:
        self._targets.pop(_key(sidecar), None)

    def of_sidecar(self, sidecar: NodeService) -> ExternalTarget | None:
        """Returns the configured target, even if a request has since replaced the registration."""
        return self._targets.get(_key(sidecar))

    def of_check(self, spec: CheckSpec) -> ExternalTarget | None:
        """Returns the target of the check's service, if the check is configured and goes there.

        Without TLS, only HTTP checks need their target.
        """
        check = self._state.check(spec.check_id) if self._targets and spec.is_configured else None
        service = self._state.service(check.service_id) if check else None
        target = self._targets.get((service.service, service.id)) if service else None
        if target is None or spec.how.tls_skip_verify:
            return None
        address = target.dialled_address
        is_tcp = spec.how.tcp_use_tls and spec.how.tcp == address
        is_http = spec.how.http.startswith(f"{target.scheme}://{address}/")
        return target if is_tcp or is_http else None


def _key(sidecar: NodeService) -> tuple[str, str]:
    return sidecar.proxy.destination_service_name, sidecar.proxy.destination_service_id
