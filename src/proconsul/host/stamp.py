"""The first line of `agent.hcl`. It records the options of `setup`, which are the next defaults."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from proconsul.host import system as host
from proconsul.host import texts

_PREFIX = "# Written by proconsul setup "
_LINE = re.compile(
    rf"^{_PREFIX}-datacenter (\S+) -node (\S+)((?: -role \w+)+) -address (\S+)(?: -wan-address (\S+))?"
    r"((?: -[\w-]+=false)*) \((.*)\)$",
    re.MULTILINE,
)


@dataclass(frozen=True, slots=True)
class Stamp:
    datacenter: str
    node: str
    roles: tuple[str, ...]
    address: str
    wan_address: str
    """HOST:PORT, or empty unless it is a gateway."""
    declined: tuple[str, ...]
    """The options that are turned off."""
    origin: str
    """The invitation and the snapshot, by which a repeated command is recognised."""

    @classmethod
    def read(cls, config: Path) -> Stamp | None:
        """Returns None unless `setup` has written this directory for this machine. Raises `OSError`."""
        if not (found := _LINE.search(host.read(config / texts.AGENT_FILE))):
            return None
        datacenter, node, roles, address, wan, declined, origin = found.groups("")
        names = tuple(re.findall(r" -([\w-]+)=", declined))
        return cls(
            datacenter=datacenter,
            node=node,
            roles=tuple(roles.split()[1::2]),
            address=address,
            wan_address=wan,
            declined=names,
            origin=origin,
        )

    @property
    def options(self) -> str:
        roles = "".join(f" -role {role}" for role in self.roles)
        wan = f" -wan-address {self.wan_address}" if self.wan_address else ""
        declined = "".join(f" -{name}=false" for name in self.declined)
        return (
            f"-datacenter {self.datacenter} -node {self.node}{roles} -address"
            f" {self.address}{wan}{declined}"
        )

    @property
    def line(self) -> str:
        return f"{_PREFIX}{self.options} ({self.origin})"
