"""The external targets with TLS that the agent's configuration files define.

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
        """Keeps only the targets of these services, which must come from configuration files."""
        self._targets = {}
        for proxy in (service.proxy for service in services if service.proxy.config):
            target = ExternalTarget.from_config(proxy.config, proxy.local_service_port)
            if target and target.uses_tls:
                self._targets[proxy.destination_service_name, proxy.destination_service_id] = target

    def of_sidecar(self, sidecar: NodeService) -> ExternalTarget | None:
        """Returns the configured target, even if a request has since replaced the registration."""
        proxy = sidecar.proxy
        return self._targets.get((proxy.destination_service_name, proxy.destination_service_id))

    def of_check(self, spec: CheckSpec) -> ExternalTarget | None:
        """Returns the target of the check's service, if the check is configured and goes there with TLS."""
        check = self._state.check(spec.check_id) if self._targets and spec.is_configured else None
        service = self._state.service(check.service_id) if check else None
        target = self._targets.get((service.service, service.id)) if service else None
        if target is None or spec.how.tls_skip_verify:
            return None
        is_tcp = spec.how.tcp_use_tls and spec.how.tcp == target.address
        return target if is_tcp or spec.how.http.startswith(f"https://{target.address}/") else None
