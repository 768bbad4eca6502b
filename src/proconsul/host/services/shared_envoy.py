"""Decides which instances the machine's shared Envoy serves, and manages its secret and its unit.

The functions raise `CommandError`, `ProconsulError` and `OSError`. Changes need the folder's lock.
"""

import json
import secrets
from copy import replace

from proconsul.domain.mesh.shared_envoy import SECRET_DIGEST, SHARED_ID, digest_of_secret
from proconsul.host import system as host
from proconsul.host import units
from proconsul.host.changes.executor import Executor
from proconsul.host.changes.unit_files import UnitFiles
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import definition, edits, sidecar
from proconsul.host.services.definition import Definition, Document
from proconsul.runtime import atomic_file

UNIT = sidecar.unit_of(SHARED_ID)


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


def ensure_secret(machine: Installed) -> str:
    """Returns the digest of the secret. If it has to be created, all members get the new digest."""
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


def remove_if_unused(machine: Installed, report: Progress) -> None:
    """Removes the unit and the secret once the last member has gone."""
    path = sidecar.token_path(machine, SHARED_ID)
    if path.exists() and not members(machine):
        if machine.directory is None:
            Executor(report, report).run(UnitFiles.observe([UNIT]).plan_removal(UNIT))
        path.unlink()


def _proxy_of(document: Document) -> Document:
    proxy: Document = document["service"]["connect"]["sidecar_service"]["proxy"]
    return proxy
