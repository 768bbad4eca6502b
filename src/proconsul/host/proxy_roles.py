"""The roles for which `setup` runs an Envoy beside the agent."""

from collections.abc import Collection
from typing import NamedTuple

from proconsul.domain.enrolment.machines import EDGE, GATEWAY, SERVICE_OF_ROLE
from proconsul.host import texts


class ProxyRole(NamedTuple):
    name: str
    """It is also the kind of the proxy's token."""
    unit: str
    token_file: str
    """Relative to the configuration directory."""

    @property
    def service(self) -> str:
        """The name and the ID under which the proxy registers itself."""
        return SERVICE_OF_ROLE[self.name]


PROXY_ROLES = (
    ProxyRole(GATEWAY, texts.GATEWAY_UNIT, texts.GATEWAY_TOKEN_FILE),
    ProxyRole(EDGE, texts.EDGE_UNIT, texts.EDGE_TOKEN_FILE),
)


def proxies_of(roles: Collection[str]) -> list[ProxyRole]:
    """Returns the proxies of a machine with these roles."""
    return [proxy for proxy in PROXY_ROLES if proxy.name in roles]
