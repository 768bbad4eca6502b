"""The key under which a rebuilt server returns: its own if the files are left, and otherwise a new one.

The snapshot's signer enrols a new key, and survivors accept the signed row that the server presents. They
refuse it after a rotation, or after a server of the primary was revoked. The server then needs an invitation.
"""

import tempfile
import time
from collections.abc import Callable
from copy import replace
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509

from proconsul.cluster import membership_file, tls_files
from proconsul.domain.enrolment.agent_ca import AgentName, Issued, Signer
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import REPLACED, ListedMachine, Revocation, Revoked
from proconsul.host.credentials import read_identity
from proconsul.host.setup.saved_state import SavedState
from proconsul.host.setup.spec import MachineSpec
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import claims_of
from proconsul.pki.certificates import facts_of
from proconsul.runtime import regular_file
from proconsul.settings.enrolment import AgentCaSection
from proconsul.util import defaults
from proconsul.util.command_errors import CommandError
from proconsul.util.validity import Validity


@dataclass(frozen=True, slots=True, repr=False)
class ServerIdentity:
    """The content of a server's files of `cluster.tls_files` and `cluster.membership_file`."""

    key: str
    issued: Issued
    row: ListedMachine | None
    """None if an older build has written the files."""
    record: Membership

    @classmethod
    def read(cls, data_dir: Path) -> ServerIdentity:
        """Reads the identity from a data directory. Raises `OSError`, `ProconsulError`."""
        bundle = regular_file.read_text(data_dir / defaults.AGENT_CA_FILE)
        chain, key = read_identity(data_dir)
        row = tls_files.read_listing(data_dir)
        record = membership_file.read(data_dir).merged(Membership.of(*filter(None, [row])))
        return cls(key, Issued(chain, bundle), row, record)

    @classmethod
    def written_by(cls, write: Callable[[Path], object]) -> ServerIdentity:
        """Returns what a function would put into the data directory."""
        with tempfile.TemporaryDirectory() as directory:
            write(Path(directory))
            return cls.read(Path(directory))

    def write(self, data_dir: Path) -> None:
        membership_file.write(data_dir, self.record)
        tls_files.write_listing(data_dir, self.row)
        tls_files.install(data_dir, self.key, self.issued)

    @property
    def validity(self) -> Validity:
        return facts_of(self.issued.certificate).validity

    def tls(self) -> TlsContexts:
        chain = self.issued.certificate
        roots = (self.issued.bundle,)
        return TlsContexts(TlsConfig(ca_pems=roots, cert_pem=chain, key_pem=self.key))

    def is_related(self, saved: SavedState) -> bool:
        """Returns False for a snapshot of another federation. A chain names earlier roots as issuers."""
        if self.record.shares_machine_with(saved.record):
            return True
        theirs = saved.ca.trust.bundle + "".join(signer.chain for signer in saved.ca.signers)
        return not _issuers(self.issued.certificate + self.issued.bundle).isdisjoint(
            _issuers(theirs)
        )

    def knowing(self, *copies: Membership) -> ServerIdentity:
        """Returns the identity with these copies merged into its record."""
        record = self.record
        for copy in copies:
            record = record.merged(copy)
        return replace(self, record=record)

    def without_predecessors(self) -> ServerIdentity:
        """Returns the identity with a record in which the lost machines of the same name are revoked."""
        if (own := self.row) is None:
            return self
        namesakes = self.record.members(own.datacenter, own.node)
        lost = [row for row in namesakes if row.enrolment_id != own.enrolment_id]
        return self.knowing(_revocations(lost, REPLACED))

    def withdrawal(self) -> Membership:
        """Returns the rows that withdraw this enrolment."""
        return _revocations([self.row] if self.row else [], "its setup failed")


def _revocations(machines: list[ListedMachine], reason: str) -> Membership:
    now_s = int(time.time())
    return Membership.of(
        *(Revocation(Revoked.MACHINE, row.enrolment_id, now_s, reason) for row in machines)
    )


def continued(
    own: ServerIdentity, spec: MachineSpec, saved: SavedState, domain: str
) -> ServerIdentity:
    """Keeps the key. If possible it gets a new certificate, since the files may be from an old backup."""
    held = claims_of(own.issued.certificate).name
    if (held.datacenter, held.node, held.is_server) != (spec.datacenter, spec.machine.name, True):
        raise CommandError(
            f"The certificate in {spec.data} is that of {held.node} in {held.datacenter}: give that"
            " server's -datacenter and -node, or move the directory away"
        )
    trust = own.record.trust
    signer = saved.ca.signer(trust.signing_root)
    if signer is None or trust.roots[0].generation < agent_ca.oldest_generation(own.issued.bundle):
        return own
    request = agent_ca.signing_request(own.key)
    ttl_s = AgentCaSection().cert_ttl_s
    chain = agent_ca.sign_agent(
        signer, _name(spec), domain=domain, request=request, now=datetime.now(UTC), ttl_s=ttl_s
    )
    return replace(own, issued=Issued(chain, trust.bundle))


def enrolled_by(
    signer: Signer, spec: MachineSpec, record: Membership, domain: str
) -> ServerIdentity:
    """Enrols a new key with the snapshot's signer. Survivors accept that only from a primary."""
    return ServerIdentity.written_by(
        lambda path: tls_files.enrol_offline(
            path, _name(spec), roles=spec.roles, signer=signer, record=record, domain=domain
        )
    )


def _issuers(certificates: str) -> set[x509.Name]:
    return {each.issuer for each in x509.load_pem_x509_certificates(certificates.encode())}


def _name(spec: MachineSpec) -> AgentName:
    return AgentName(spec.datacenter, spec.machine.name, True, (spec.machine.address,))
