"""The first lines of `agent.hcl`. They record the options of `setup`, which are the next defaults.

The second line has the version of all files that `setup` writes into the configuration directory.
"""

import errno
import re
from dataclasses import dataclass
from pathlib import Path

from proconsul.domain.enrolment.machines import SSH
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.net.local_addresses import can_bind
from proconsul.runtime import file_format
from proconsul.util.address import Address, host_port, parse_host_port
from proconsul.util.defaults import GATEWAY_PORT, SSH_PORT

FORMAT_VERSION = 1
_PREFIX = "# Written by proconsul setup "
_LINE = re.compile(
    rf"^\ufeff?{_PREFIX}-datacenter (\S+) -node (\S+)((?: -role \w+)+) -address (\S+)"
    r"(?: -wan-address (\S+))?"
    r"((?: -[\w-]+=false)*) \((.*)\)[ \t\r]*$",
    re.MULTILINE,
)
_VERSION = re.compile(rf"^# {file_format.KEY} (\d{{1,9}})\b.*\n", re.MULTILINE)
_LISTENS = "# The gateway also listens at "
_LISTENERS = re.compile(rf"^{_LISTENS}((?:\S*:\d{{1,5}} ?)+)[ \t\r]*\n", re.MULTILINE)
_ADMITS = "# The SSH entrance listens at port "
_SSH_PORT = re.compile(rf"^{_ADMITS}(\d{{1,5}})[ \t\r]*\n", re.MULTILINE)


def without_stamp(text: str) -> str:
    """Returns the settings of an `agent.hcl`."""
    settings = text.partition("\n")[2]
    for line in (_VERSION, _LISTENERS, _SSH_PORT):
        settings = line.sub("", settings, count=1)
    return settings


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
    wan_listeners: tuple[Address, ...] = ()
    """Where the gateway listens besides port 8443 of `address`. An empty host stands for `address`."""
    ssh_port: int = 0
    """0 unless it is an SSH entrance."""

    @classmethod
    def read(cls, config: Path) -> Stamp | None:
        """Returns None unless `setup` has written this directory for this machine.

        Raises `OSError`, also for a newer format.
        """
        path = config / texts.AGENT_FILE
        text = host.read(path)
        try:
            if stated := _VERSION.search(text):
                file_format.check(int(stated[1]), FORMAT_VERSION)
        except file_format.NewerFormatError as error:
            reason = f"Upgrade proconsul to use this file, because {error}"
            raise OSError(errno.EINVAL, reason, str(path)) from None
        if not (found := _LINE.search(text)):
            return None
        datacenter, node, roles, address, wan, declined, origin = found.groups("")
        names = tuple(re.findall(r" -([\w-]+)=", declined))
        listeners = _LISTENERS.findall(text)
        ssh_port = int(stated[1]) if (stated := _SSH_PORT.search(text)) else SSH_PORT
        return cls(
            datacenter=datacenter,
            node=node,
            roles=tuple(roles.split()[1::2]),
            address=address,
            wan_address=wan,
            declined=names,
            origin=origin,
            wan_listeners=tuple(map(parse_host_port, " ".join(listeners).split())),
            ssh_port=ssh_port if SSH in roles.split() else 0,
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
    def lines(self) -> str:
        text = f"{_PREFIX}{self.options} ({self.origin})\n# {file_format.KEY} {FORMAT_VERSION}"
        if self.wan_listeners:
            text += f"\n{_LISTENS}{' '.join(map(host_port, self.wan_listeners))}"
        if self.ssh_port:
            text += f"\n{_ADMITS}{self.ssh_port}"
        return text


def listeners_of(saved: Stamp | None) -> tuple[Address, ...]:
    """Returns the further listeners of the installed gateway. By itself, it binds a local WAN address."""
    if saved is None or not saved.wan_address:
        return ()
    if saved.wan_listeners:
        return saved.wan_listeners
    name, port = parse_host_port(saved.wan_address)
    address = ("" if name == saved.address else name, port)
    return (address,) if can_bind(name) and address != ("", GATEWAY_PORT) else ()
