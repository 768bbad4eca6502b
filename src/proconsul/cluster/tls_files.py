"""The files of an agent with `agent_ca.enabled`, in the folder `tls` of its data directory.

    ca.pem          the trusted roots; public
    agent.pem       the certificate chain and its key, in one file so that they change together
    trust.json      on servers: the CA's public state, which outlives the restore of an old snapshot
    first-ca.json   only on the first server, and only until its Raft state has the root's key

All functions block and may raise `OSError`. Each file is replaced atomically and durably.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime
from pathlib import Path
from typing import TypeVar

import msgspec

from proconsul.domain.base import prepared
from proconsul.domain.enrolment.agent_ca import AgentName, Issued, Signer, Trust
from proconsul.pki import agent_ca
from proconsul.pki.certificates import CertificateError, load_certificate, load_key
from proconsul.runtime import atomic_file
from proconsul.settings.enrolment import AgentCaSection
from proconsul.util import defaults

T = TypeVar("T")

log = logging.getLogger("proconsul.agent.certificates")

FIRST_CA_FILE = "tls/first-ca.json"
TRUST_FILE = "tls/trust.json"


def create_first(
    data_dir: Path, name: AgentName, domain: str = defaults.DOMAIN, signer: Signer | None = None
) -> Signer:
    """Creates the CA and the certificate of a federation's first server. Replaces earlier files.

    With `signer`, that CA is continued.
    """
    now, key = datetime.now(UTC), agent_ca.new_key()
    root = signer or agent_ca.create_root(1, now)
    request = agent_ca.signing_request(key)
    chain = agent_ca.sign_agent(root, name, domain, request, now, AgentCaSection().cert_ttl_s)
    atomic_file.write(data_dir / FIRST_CA_FILE, msgspec.json.encode(root).decode())
    (data_dir / TRUST_FILE).unlink(missing_ok=True)
    install(data_dir, key, Issued(chain, root.root.certificate))
    return root


def install(data_dir: Path, key: str, issued: Issued) -> None:
    """Saves an agent's key, certificate and roots. Raises `CertificateError` if the key does not fit."""
    if load_certificate(issued.certificate).public_key() != load_key(key).public_key():
        raise CertificateError("the certificate was issued for another key")
    atomic_file.write(data_dir / defaults.AGENT_CA_FILE, issued.bundle, 0o644)
    atomic_file.write(data_dir / defaults.AGENT_CERT_FILE, issued.certificate + key)


def read_first_ca(data_dir: Path) -> Signer | None:
    """Returns the root that `create_first` has saved, if it is still there."""
    return _read(data_dir / FIRST_CA_FILE, Signer)


def read_trust(data_dir: Path) -> Trust | None:
    """Returns the saved state of the CA, unless the machine was enrolled under another root since."""
    trust = _read(data_dir / TRUST_FILE, Trust)
    if trust is None or not trust.roots:
        return None
    bundle = (data_dir / defaults.AGENT_CA_FILE).read_text(encoding="ascii", errors="replace")
    return trust if trust.roots[-1].certificate in bundle else None


def write_trust(data_dir: Path, trust: Trust) -> None:
    """Saves the state of the CA."""
    atomic_file.write(data_dir / TRUST_FILE, msgspec.json.encode(trust).decode())


def _read(path: Path, kind: type[T]) -> T | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=prepared(kind))
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.error("cannot read %s: %s", path, error)
        return None
