"""The desired state of this machine."""

from copy import replace
from dataclasses import dataclass, field
from pathlib import Path

from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.host import texts
from proconsul.host.stamp import Stamp
from proconsul.net.http_proxy import parse_proxy
from proconsul.runtime.age import AgeIdentities
from proconsul.util.address import Address, host_port
from proconsul.util.defaults import BACKUP_DIRECTORY, EDGE_HTTP_PORT, EDGE_HTTPS_PORT
from proconsul.util.gourl import Url

EDGE_READY_PORT = 8444
"""The edge answers `GET /ready` here, for its own check and for a load balancer."""
WEB_PORTS = (EDGE_HTTP_PORT, EDGE_HTTPS_PORT)
HOST_DNS = "host-dns"
SNAPSHOTS = "snapshots"
FIRST_SERVER = "first server"


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineSpec:
    """What this machine is to become. Its methods are pure."""

    machine: texts.AgentMachine
    datacenter: str
    roles: tuple[str, ...]
    address_template: str
    """The address as the agent and the gateway get it, so that they follow a change."""
    origin: str = FIRST_SERVER
    """Names the invitation and the snapshot, by which a repeated command is recognised."""
    wan_address: Address | None = None
    """None unless it is a gateway."""
    wan_listeners: tuple[Address, ...] = ()
    """Where the gateway listens besides `GATEWAY_PORT`. An empty host stands for the machine's address."""
    busy_wan_port: int | None = None
    """The port of `wan_address`, if the gateway was to listen there but cannot."""
    proxy_url: str = field(default="", repr=False)
    """The valid URL of the HTTP proxy that leads to other datacenters, with its password, or ""."""
    wildcard_hosts: tuple[str, ...] = ()
    """The wildcard addresses of the machine's IP versions, if it is an edge or an SSH entrance."""
    ssh_port: int = 0
    """0 unless it is an SSH entrance."""
    invitation: InvitationLine | None = field(default=None, repr=False)
    """None on the first server of a federation, and when a machine only changes."""
    via: tuple[Address, ...] = ()
    via_datacenters: tuple[str, ...] = ()
    """The datacenters that `-via` names, because the snapshot may not know them."""
    directory: Path | None = None
    """None for a service of the system."""
    snapshot: str = ""
    """The file or S3 URL with the state of a datacenter that has lost its own."""
    snapshot_identities: AgeIdentities | None = None
    """The private keys for an encrypted `snapshot`. They are never written."""
    restores_access: bool = False
    """True if the operator has accepted that `snapshot` undoes later revocations."""
    declined: tuple[str, ...] = ()
    """`HOST_DNS` and `SNAPSHOTS`, if they are turned off."""
    device_networks: tuple[str, ...] | None = None
    """The machine's own bounds for declared devices. None keeps the present ones."""
    starts_empty: bool = False
    is_forced: bool = False
    starts_units: bool = False
    wait_s: float = 0.0

    @property
    def config(self) -> Path:
        return texts.config_directory(self.directory)

    @property
    def data(self) -> Path:
        return self.directory / "data" if self.directory else texts.DATA_DIRECTORY

    @property
    def proxy(self) -> Url | None:
        return parse_proxy(self.proxy_url) if self.proxy_url else None

    @property
    def proxy_file(self) -> Path:
        return texts.http_proxy_file(self.directory)

    @property
    def ssh_host_key_file(self) -> Path:
        return texts.ssh_host_key_file(self.directory)

    @property
    def ssh_data(self) -> Path:
        return self.data / "ssh" if self.directory else texts.SSH_DATA_DIRECTORY

    @property
    def config_mode(self) -> int:
        """The mode of a file of the configuration that the agent has to read."""
        return 0o600 if self.directory else 0o640

    @property
    def stamp(self) -> Stamp:
        return Stamp(
            datacenter=self.datacenter,
            node=self.machine.name,
            roles=self.roles,
            address=self.machine.address,
            wan_address=host_port(self.wan_address) if self.wan_address else "",
            declined=self.declined,
            origin=self.origin,
            wan_listeners=self.wan_listeners,
            ssh_port=self.ssh_port,
        )

    def agent_config(self, datacenter: texts.DatacenterSettings) -> str:
        """Returns `agent.hcl` without its stamp."""
        text = texts.agent_config(
            replace(self.machine, address=self.address_template), datacenter, self.data
        )
        if self.machine.is_server and SNAPSHOTS not in self.declined:
            text += texts.snapshots_config("" if self.directory else BACKUP_DIRECTORY)
        return text
