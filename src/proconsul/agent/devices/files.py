"""The files behind declared devices. All functions block, and raise `OSError`.

    file                             writer    reader
    CONFIG/external/machine.json     root      the agent
    DATA/devices.json                agent     the agent, after a restart
    DATA/device-addresses            agent     root's `services firewall`, which trusts none of it
    DATA/device-cas/                 agent     the agent's proxies and checks

The first is no setting, because root also writes it on upgraded machines, whose agent may fall back to the
release before.
"""

import hashlib
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from proconsul.domain.mesh.config_entries.devices import Device
from proconsul.runtime import atomic_file
from proconsul.runtime.file_format import FileFormat
from proconsul.util.defaults import DEVICE_ADDRESSES_FILE

MACHINE_FILE = "external/machine.json"
STATE_FILE = "devices.json"
_CA_DIRECTORY = "device-cas"


class MachineSettings(msgspec.Struct, frozen=True):
    """Root writes these settings for the devices of this machine."""

    shared_envoy: str
    """The digest of the secret of the shared Envoy."""
    networks: tuple[str, ...]
    """An address must be in one of these, and also in one of the centre's."""


class DevicePlacement(msgspec.Struct, frozen=True):
    """Where a served device and its sidecar are."""

    address: str
    """The IP address, which has passed the machine's bounds."""
    sidecar_port: int


class StoredDevices(msgspec.Struct, frozen=True):
    """What an agent needs to serve the same devices after a reboot, without servers and without DNS."""

    networks: tuple[str, ...] = ()
    devices: tuple[Device, ...] = ()
    served: dict[str, DevicePlacement] = {}
    """By name. The other `devices` are refused."""
    adopted: frozenset[str] = frozenset()
    """The IDs whose file from `services add` no longer counts, even once the entry has lost them."""

    def served_devices(self) -> Iterator[tuple[Device, DevicePlacement]]:
        return ((row, self.served[row.name]) for row in self.devices if row.name in self.served)


MACHINE_FORMAT = FileFormat.of(MachineSettings)
STATE_FORMAT = FileFormat.of(StoredDevices)


def ca_file(data_dir: Path, pem: str) -> Path:
    """Returns the file for a device's CAs. Its name depends on them, so a change replaces no file."""
    return data_dir / _CA_DIRECTORY / f"{hashlib.sha256(pem.encode()).hexdigest()[:32]}.pem"


def save(data_dir: Path, state: StoredDevices) -> None:
    """Stores the state, and writes what the firewall and the proxies need of it."""
    served = list(state.served_devices())
    STATE_FORMAT.write(data_dir / STATE_FILE, msgspec.json.encode(state, order="deterministic"))
    lines = (f"{place.address} {device.port_list}\n" for device, place in served)
    _write_changed(data_dir / DEVICE_ADDRESSES_FILE, "".join(sorted(lines)))
    pems = {device.tls_ca_certificates for device, _ in served} - {""}
    _replace_cas(data_dir, {ca_file(data_dir, pem): pem for pem in pems})


def _replace_cas(data_dir: Path, wanted: Mapping[Path, str]) -> None:
    for path, pem in wanted.items():
        _write_changed(path, pem)
    for path in set((data_dir / _CA_DIRECTORY).glob("*.pem")) - wanted.keys():
        path.unlink()


def _write_changed(path: Path, text: str) -> None:
    """Root runs a command after each change of the addresses, so equal content is not written again."""
    if not path.exists() or path.read_bytes() != text.encode():
        atomic_file.write(path, text)
