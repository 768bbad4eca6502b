"""Follows the files of a `file-system-certificate` on the agent's machine, as far as the agent may.

Envoy notices only files that are renamed into place, and one malformed file blocks all certificates of
its filter chain. So the agent reports other changes, and the names that give each its own chain. It
never reads the key: the entry could name one that Envoy's user must not have.
"""

import asyncio
from pathlib import Path

from proconsul.mesh.envoy.edge.certificates import CertificateFileState
from proconsul.mesh.envoy.resources import digest_of
from proconsul.mesh.external_tls import file_version
from proconsul.mesh.proxycfg.external import FILES_POLL_S
from proconsul.mesh.proxycfg.queries import ProxyQuery
from proconsul.pki.certificates import readable_certificates
from proconsul.runtime import regular_file
from proconsul.runtime.workers import compute

CHAIN_BYTES_MAX = 1 << 20


async def file_state(query: ProxyQuery, chain_path: str, key_path: str) -> CertificateFileState:
    """Returns the state of the files.

    A change counts once both files have been stable for `FILES_POLL_S`. If the new file has no readable
    certificate, the previous one stays.
    """
    previous: CertificateFileState | None = query.value
    before = await compute(_version, chain_path, key_path)
    if previous is None:
        return CertificateFileState(before, await compute(_leaf_in, chain_path))
    await asyncio.sleep(FILES_POLL_S)
    if before == previous.version or before != await compute(_version, chain_path, key_path):
        return previous
    leaf_pem = await compute(_leaf_in, chain_path)
    if previous.leaf_pem and not leaf_pem:
        return previous
    return CertificateFileState(before, leaf_pem)


def _version(*paths: str) -> str:
    return digest_of(repr([file_version(path) for path in paths]).encode(), 4)


def _leaf_in(path: str) -> str | None:
    try:
        text = regular_file.read(Path(path), CHAIN_BYTES_MAX).decode(errors="replace")
    except OSError, ValueError:
        return None
    return next(iter(readable_certificates([text])), "")
