"""The names that identify an agent in its cluster."""

from msgspec import Struct

from proconsul import WIRE_VERSION
from proconsul.util import defaults


class Identity(Struct):
    """This agent's identity, as in its tags and catalog entries. All parts of an agent share one."""

    node_name: str
    node_id: str
    datacenter: str
    primary_datacenter: str
    """The only field that changes: a promotion overrides the configuration. Do not copy it."""
    domain: str = defaults.DOMAIN
    build: str = WIRE_VERSION
    acls_enabled: bool = False

    @property
    def is_primary(self) -> bool:
        return self.datacenter == self.primary_datacenter
