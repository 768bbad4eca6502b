"""The roles for which `setup` runs a unit with a token of its own beside the agent."""

from collections.abc import Collection
from typing import NamedTuple

from proconsul.domain.enrolment.machines import EDGE, GATEWAY, SERVICE_OF_ROLE, SSH
from proconsul.host import texts


class UnitRole(NamedTuple):
    name: str
    """It is also the kind of the unit's token."""
    unit: str
    token_file: str
    """Relative to the configuration directory."""

    @property
    def service(self) -> str:
        """The name and the ID under which an Envoy registers itself. The SSH entrance has none."""
        return SERVICE_OF_ROLE[self.name]


PROXY_ROLES = (
    UnitRole(GATEWAY, texts.GATEWAY_UNIT, texts.GATEWAY_TOKEN_FILE),
    UnitRole(EDGE, texts.EDGE_UNIT, texts.EDGE_TOKEN_FILE),
)
"""Their units run Envoy."""
UNIT_ROLES = (*PROXY_ROLES, UnitRole(SSH, texts.SSH_UNIT, texts.SSH_TOKEN_FILE))


def proxies_of(roles: Collection[str]) -> list[UnitRole]:
    """Returns the Envoys of a machine with these roles."""
    return [proxy for proxy in PROXY_ROLES if proxy.name in roles]


def units_of(roles: Collection[str]) -> list[UnitRole]:
    """Returns the Envoys and the SSH entrance of a machine with these roles."""
    return [role for role in UNIT_ROLES if role.name in roles]
