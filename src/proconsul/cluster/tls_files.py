"""The files of an agent with `agent_ca.enabled`, in the folder `tls` of its data directory.

    ca.pem          the trusted roots; public
    agent.pem       the certificate chain and its key, in one file so that they change together
    listing.json    the machine's row of the membership record, which proves its enrolment
    first-ca.json   only on the first server, and only until its Raft state has the root's key

All functions block and may raise `OSError`. Each file is replaced atomically and durably.
"""

import uuid
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from proconsul.cluster import membership_file
from proconsul.domain.enrolment.agent_ca import AgentName, Issued, Signer, Trust
from proconsul.domain.enrolment.machines import SERVER, Enrolment
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS, ListedMachine
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import sign_listing
from proconsul.pki.agent_proofs import claims_of
from proconsul.pki.certificates import CertificateError, load_certificate, load_key
from proconsul.runtime import atomic_file
from proconsul.runtime.file_format import FileFormat
from proconsul.settings.enrolment import AgentCaSection
from proconsul.util import defaults

FIRST_CA_FILE = "tls/first-ca.json"
LISTING_FILE = "tls/listing.json"
_FIRST_CA = FileFormat.of(Signer)
_LISTING = FileFormat.of(ListedMachine)


def create_first(
    data_dir: Path,
    name: AgentName,
    domain: str = defaults.DOMAIN,
    *,
    roles: tuple[str, ...] = (SERVER,),
) -> Signer:
    """Creates the CA and the membership record, and enrols the first server. Replaces earlier files."""
    root = agent_ca.create_root(1, datetime.now(UTC))
    record = Membership.of(Trust().with_root(name.datacenter, root), UNLISTED_KEYS)
    _FIRST_CA.write(data_dir / FIRST_CA_FILE, msgspec.json.encode(root))
    enrol_offline(
        data_dir=data_dir, name=name, roles=roles, signer=root, record=record, domain=domain
    )
    return root


def enrol_offline(
    data_dir: Path,
    name: AgentName,
    roles: tuple[str, ...],
    signer: Signer,
    record: Membership,
    domain: str = defaults.DOMAIN,
) -> ListedMachine:
    """Enrols a new key with the primary's signer. The servers learn the row when the machine presents it."""
    now = datetime.now(UTC)
    key = agent_ca.new_key()
    request = agent_ca.signing_request(key)
    chain = agent_ca.sign_agent(
        signer=signer,
        name=name,
        domain=domain,
        request=request,
        now=now,
        ttl_s=AgentCaSection().cert_ttl_s,
    )
    row = ListedMachine(
        datacenter=name.datacenter,
        node=name.node.lower(),
        key_id=agent_ca.key_id_of(load_certificate(chain)),
        enrolment_id=str(uuid.uuid4()),
        roles=tuple(sorted(roles)),
        incarnation=record.roles.incarnation(name.datacenter),
        enrolled_s=int(now.timestamp()),
    )
    row = sign_listing(signer, row)
    issued = Issued(chain, record.trust.bundle or signer.root.certificate)
    _install_identity(data_dir, key, issued, record.merged(Membership.of(row)))
    return row


def install_enrolment(data_dir: Path, key: str, enrolment: Enrolment) -> None:
    """Saves what an enrolment has yielded, in place of an earlier one. Raises `ProconsulError`."""
    issued = Issued(enrolment.certificate, "".join(enrolment.roots))
    _install_identity(data_dir, key, issued, Membership.decode(enrolment.membership or {}))


def _install_identity(data_dir: Path, key: str, issued: Issued, record: Membership) -> None:
    held = claims_of(issued.certificate)
    rows = record.members(held.name.datacenter, held.name.node.lower())
    membership_file.write(data_dir, record)
    write_listing(
        data_dir, next((machine for machine in rows if machine.key_id == held.key_id), None)
    )
    install(data_dir, key, issued)


def read_listing(data_dir: Path) -> ListedMachine | None:
    """Returns the machine's own row. A machine that an older build enrolled has none."""
    return _LISTING.read_or_ignore(data_dir / LISTING_FILE)


def write_listing(data_dir: Path, machine: ListedMachine | None) -> None:
    """Saves or deletes the machine's own row."""
    if machine is None:
        _LISTING.delete(data_dir / LISTING_FILE)
    else:
        _LISTING.write(data_dir / LISTING_FILE, msgspec.json.encode(machine))


def install(data_dir: Path, key: str, issued: Issued) -> None:
    """Saves an agent's key, certificate and roots. Raises `CertificateError` if the key does not fit."""
    if load_certificate(issued.certificate).public_key() != load_key(key).public_key():
        raise CertificateError("the certificate was issued for another key")
    atomic_file.write(data_dir / defaults.AGENT_CA_FILE, issued.bundle, 0o644)
    atomic_file.write(data_dir / defaults.AGENT_CERT_FILE, issued.certificate + key)


def read_first_ca(data_dir: Path) -> Signer | None:
    """Returns the root that `create_first` has saved, if it is still there."""
    return _FIRST_CA.read_or_ignore(data_dir / FIRST_CA_FILE)
