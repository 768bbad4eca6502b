"""Decides which instances the machine's shared Envoy serves, and manages its secret and its unit.

`setup` prepares the secret and the unit on every machine, but an idle Envoy and its control plane would take
tens of MB. So the unit is enabled only for added services, and otherwise runs while devices are declared.

The functions raise `CommandError`, `ProconsulError` and `OSError`. Changes need the folder's lock.
"""

import json
import secrets
from copy import replace
from pathlib import Path

import msgspec

from proconsul.agent.devices.files import MACHINE_FILE, MACHINE_FORMAT, MachineSettings
from proconsul.domain.mesh.shared_envoy import (
    SECRET_DIGEST,
    SHARED_ID,
    SHARED_UNIT,
    digest_of_secret,
)
from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.installed import Installed
from proconsul.host.services import declared, definition, edits, external, sidecar
from proconsul.host.services.definition import Definition, Document
from proconsul.runtime import atomic_file

UNIT = SHARED_UNIT
ALL_NETWORKS = ("0.0.0.0/0", "::/0")


def members(machine: Installed) -> list[Definition]:
    """Returns the instances that the shared Envoy serves."""
    return [row for row in definition.read_all(machine.folder) if row.shared_envoy]


def can_share(text: str) -> bool:
    """Returns True if the file is that of an external service, and has no edit that needs a whole Envoy."""
    if not ((service := definition.parse(text)) and service.external):
        return False
    proxy = _proxy_of(json.loads(text))
    has_raw_settings = any(key.startswith("envoy_") for key in proxy["config"])
    return not (proxy.get("upstreams") or proxy.get("mode") == "transparent" or has_raw_settings)


def should_share(machine: Installed, service: Definition) -> bool:
    """An instance keeps a sidecar of its own until `services move`, so that a change cuts no call."""
    old = definition.read(definition.path_of(machine.folder, service.id))
    has_own_sidecar = old is not None and not old.shared_envoy
    return not has_own_sidecar and can_share(edits.with_edits(machine.folder, service))


def is_needed(folder: Path) -> bool:
    """Returns True if the system's machine has an added member, or a declared device."""
    has_member = any(row.shared_envoy for row in definition.read_all(folder))
    return has_member or bool(declared.read_addresses())


def ensure_secret(machine: Installed, networks: tuple[str, ...] | None = None) -> str:
    """Returns the digest of the secret, and gives it to the agent for its declared devices.

    `networks` replaces the machine's own bounds for those, unless it is None.
    """
    digest = _digest(machine)
    path = machine.folder / MACHINE_FILE
    if networks is None:
        earlier = MACHINE_FORMAT.read(path)
        networks = earlier.networks if earlier else ALL_NETWORKS
    content = msgspec.json.encode(MachineSettings(digest, networks))
    if (text := MACHINE_FORMAT.stamped(content).decode()) != host.read(path):
        external.write_copies({path: text}, 0o600 if machine.directory else 0o640)
    return digest


def _digest(machine: Installed) -> str:
    """If the secret has to be created, all members get the new digest."""
    path = sidecar.token_path(machine, SHARED_ID)
    if secret := host.read(path).strip():
        return digest_of_secret(secret)
    secret = secrets.token_hex()
    digest = digest_of_secret(secret)
    if machine.has_units:
        units.stop(UNIT)
    for member in members(machine):
        write_digest(machine, member, digest)
    atomic_file.write(path, secret + "\n")
    return digest


def write_digest(machine: Installed, service: Definition, digest: str) -> None:
    """Makes an instance a member at the next reload, or with "" no member. Its other settings stay."""
    base = definition.parse(edits.base_of(machine.folder, service)) or service
    path = definition.path_of(machine.folder, service.id)
    document = json.loads(host.read(path))
    config = _proxy_of(document)["config"]
    config[SECRET_DIGEST] = digest
    if not digest:
        del config[SECRET_DIGEST]
    atomic_file.write(path, definition.encode(document), path.stat().st_mode & 0o777)
    edits.save_base(machine.folder, replace(base, shared_envoy=digest))


def disable_if_unused(machine: Installed) -> None:
    """Disables the unit once the last added member has gone. It keeps running for declared devices."""
    if not machine.has_units or members(machine) or not units.is_enabled(UNIT):
        return
    if declared.read_addresses():
        host.run("systemctl", "disable", UNIT)
    else:
        units.disable(UNIT)


def follow_devices(machine: Installed) -> None:
    """Starts the unit if the agent serves declared devices, and stops it if only they have needed it.

    An upgrade runs no `setup`, so this also prepares a machine that lacks the secret or the drop-in.
    """
    if machine.stamp is None or machine.lacks_sockets():
        return
    if not (machine.folder / MACHINE_FILE).exists():
        if not (drop_in := units.drop_in(UNIT)).exists():
            atomic_file.write(drop_in, texts.sidecar_drop_in(SHARED_ID, host.program()), 0o644)
        ensure_secret(machine)
    state = units.state(UNIT)
    if state in ("inactive", "failed") and declared.read_addresses():
        if units.show(UNIT, "NeedDaemonReload") == "yes":
            host.run("systemctl", "daemon-reload")
        host.run("systemctl", "start", "--no-block", UNIT)
    elif state == "active" and not (is_needed(machine.folder) or units.is_enabled(UNIT)):
        host.run("systemctl", "stop", "--no-block", UNIT)


def _proxy_of(document: Document) -> Document:
    proxy: Document = document["service"]["connect"]["sidecar_service"]["proxy"]
    return proxy
