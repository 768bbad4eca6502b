"""The interface through which the control plane finds the registrations of proxies."""

from collections.abc import Callable, Mapping
from typing import Protocol

from proconsul.domain.catalog.types import NodeService


class ProxyRegistry(Protocol):
    """The services of one node, such as the local state of an agent. No method blocks."""

    def services(self) -> Mapping[str, NodeService]:
        """Returns all services by ID, including those that are not proxies."""

    def service(self, service_id: str) -> NodeService | None:
        """Returns the same object for as long as the registration is unchanged."""

    def service_token(self, service_id: str) -> str:
        """Returns the secret of the token with which the service was registered, or ""."""

    def subscribe(
        self, callback: Callable[[], None], service_id: str | None = None
    ) -> Callable[[], None]:
        """Calls back after each change of this service, or of any. The returned function unsubscribes."""
