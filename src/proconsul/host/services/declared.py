"""What root takes from the agent about the declared devices of this machine.

The agent is unprivileged, and may have been taken over. So the firewall takes only addresses and ports from
it, and none of them can close a port of this machine to its users.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from proconsul.agent.devices import files
from proconsul.domain.mesh.config_entries.devices import DEVICES_MAX
from proconsul.domain.mesh.device_networks import special_address
from proconsul.domain.mesh.device_ports import PortList
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.firewall import users
from proconsul.host.firewall.guards import CallerGuard, GuardedPort, Guards, IpAddress, parse_ip
from proconsul.host.firewall.users import UserIds
from proconsul.host.installed import Installed
from proconsul.net.local_addresses import is_own
from proconsul.runtime import regular_file
from proconsul.util.defaults import DEVICE_ADDRESSES_FILE

_BYTES_MAX = DEVICES_MAX << 10


class DeviceAddress(NamedTuple):
    ip: IpAddress
    ports: PortList

    def guarded_ports(self) -> Iterator[GuardedPort]:
        yield from (GuardedPort(self.ip, port) for port in self.ports.tcp)
        yield from (GuardedPort(self.ip, port, "udp") for port in self.ports.udp)


def read_addresses() -> list[DeviceAddress]:
    """Returns the valid lines `IP PORTS` that the system's agent has written, or none after an error."""
    path = texts.DATA_DIRECTORY / DEVICE_ADDRESSES_FILE
    try:
        # The firewall's unit cannot act as the agent's user, so it follows no link.
        content = regular_file.read(path, _BYTES_MAX, follows_link=False)
    except OSError:
        return []
    lines = content.decode("ascii", "replace").splitlines()[:DEVICES_MAX]
    return list(filter(None, map(_parse_line, lines)))


def _parse_line(line: str) -> DeviceAddress | None:
    address, _, ports = line.partition(" ")
    if (ip := parse_ip(address)) and not special_address(address):
        with suppress(ValueError):
            return DeviceAddress(ip, PortList.parse(ports.split(",")))
    return None


def guards_of(devices: list[DeviceAddress]) -> Guards:
    """Keeps login users from the devices, and keeps Envoy and the checks from this machine."""
    if not devices:
        return Guards()
    system = users.system_users()
    elsewhere = (port for row in devices if not is_own(row.ip) for port in row.guarded_ports())
    return Guards(
        callers=[CallerGuard(port, system) for port in elsewhere],
        never_local=[port for row in devices for port in row.guarded_ports()],
        confined_users=UserIds.of([users.DYNAMIC_USERS]) | users.named([texts.USER]),
    )


def read_state(machine: Installed) -> files.StoredDevices:
    """Returns what the agent has stored last. It is empty if the file cannot be read."""
    with suppress(OSError), host.as_owner(machine.directory):
        if state := files.STATE_FORMAT.read(Path(machine.config.data_dir, files.STATE_FILE)):
            return state
    return files.StoredDevices()
