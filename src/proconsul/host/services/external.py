"""The parts of `services add -external`, whose sidecar forwards to another host.

A sidecar needs no further permission or state. A terminating gateway's entry would apply in all datacenters
and go back with a restore, and that gateway forwards to any address that another holder of the name
registers. The sidecar's TLS settings count only in the agent's files, since the agent reads the keys that
they name.

See docs/design/certificates.md.
"""

import asyncio
import hashlib
import socket
from contextlib import suppress
from copy import replace
from pathlib import Path
from typing import NamedTuple

from proconsul.agent.checks.network import ProbeError, external_probe
from proconsul.host.services.tls_advice import explain_failure
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.external_tls import credentials_of
from proconsul.runtime import atomic_file
from proconsul.util.address import Address
from proconsul.util.command_errors import CommandError

DIRECTORY = "external"
CONNECT_TIMEOUT_S = 3.0
TLS_TIMEOUT_S = 10.0


class StoredTarget(NamedTuple):
    """A target that names copies of the operator's files, because the agent may not read the originals."""

    target: ExternalTarget
    files: dict[Path, str]


def with_copies(folder: Path, service_id: str, given: ExternalTarget) -> StoredTarget:
    """Reads the TLS files, and plans their copies in the configuration directory. Raises `ConfigError`.

    A copy's name depends on its content, so that a failed change leaves the present ones intact.
    """
    files: dict[Path, str] = {}

    def copy_of(pem: str) -> str:
        digest = hashlib.sha256(pem.encode()).hexdigest()[:16]
        path = folder.absolute() / DIRECTORY / f"{service_id}.{digest}.pem"
        files[path] = pem
        return str(path)

    if not given.uses_tls:
        return StoredTarget(given, files)
    credentials = credentials_of(given)
    roots = copy_of(credentials.roots_pem) if given.ca_file else ""
    pair = copy_of(credentials.chain_pem + credentials.key_pem) if given.cert_file else ""
    return StoredTarget(replace(given, ca_file=roots, cert_file=pair, key_file=pair), files)


def write_copies(files: dict[Path, str], mode: int) -> None:
    """Writes the copies. They inherit the agent's group from the configuration directory."""
    for path, pem in files.items():
        path.parent.mkdir(exist_ok=True)
        path.parent.chmod(0o2750)
        atomic_file.replace(path, pem, mode)


def delete_unused_copies(folder: Path, service_id: str, target: ExternalTarget | None) -> None:
    """Deletes the copies of an instance, except for those that `target` names."""
    used = (target.ca_file, target.cert_file, target.key_file) if target else ()
    for path in (folder / DIRECTORY).glob(f"{service_id}.{'[0-9a-f]' * 16}.pem"):
        if not any(path.name == Path(file).name for file in used):
            path.unlink()
    with suppress(OSError):  # It is missing, or has the files of other instances.
        (folder / DIRECTORY).rmdir()


def accepts_connections(address: Address, timeout_s: float = CONNECT_TIMEOUT_S) -> bool:
    """Returns True if this machine can open a TCP connection to the address."""
    try:
        socket.create_connection(address, timeout_s).close()
    except OSError:
        return False
    return True


def check_tls(target: ExternalTarget) -> None:
    """Raises `CommandError` if the target is up, but the requested TLS connection fails."""
    if not (target.uses_tls and accepts_connections((target.host, target.port))):
        return
    try:
        asyncio.run(external_probe(target, TLS_TIMEOUT_S))
    except ProbeError as error:
        advice = explain_failure(target, error.__cause__)
        raise CommandError(f"The TLS connection fails: {error}\n{advice}") from None
