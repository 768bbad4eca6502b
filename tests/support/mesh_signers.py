"""Roots and intermediates of the mesh that sign whatever a test asks for, as their thief would."""

from copy import replace
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from proconsul.domain.mesh.ca.spiffe import GatewayId, SigningId
from proconsul.domain.mesh.ca.types import IssuedCert
from proconsul.pki import ca
from proconsul.pki.certificates import key_pem_of
from proconsul.pki.mesh_keys import compact_id, generate

DAY = timedelta(days=1)


@dataclass(frozen=True)
class Signer:
    pem: str
    key_pem: str
    trust: SigningId
    issuers: str = ""
    """The further certificates that its leaves carry."""
    now: datetime = field(default_factory=lambda: datetime.now(UTC))

    @classmethod
    def root(cls, key_type: str = "ec", bits: int = 256) -> Signer:
        key = generate(key_type, bits)
        trust = SigningId("t")
        pem = ca.create_root(trust, compact_id(), key, 1, datetime.now(UTC))
        return cls(pem, key_pem_of(key), trust)

    @property
    def _authority(self) -> ca.Authority:
        return ca.Authority(self.pem, self.key_pem)

    def intermediate(self, holder: str = "", name: str = "any") -> Signer:
        """Returns an intermediate. Without a holder, it has the subject `name`."""
        key = generate()
        request = ca.authority_request(self.trust, name, key)
        pem = ca.sign_intermediate(request, self._authority, self.trust, 2, self.now, DAY, holder)
        return replace(self, pem=pem, key_pem=key_pem_of(key), issuers=self.pem + self.issuers)

    def cross_signed(self, root: Signer) -> Signer:
        """Returns another root whose leaves lead to this one."""
        return replace(root, pem=ca.cross_sign(root.pem, self._authority, 3, self.now, DAY))

    def leaf(self, service: str, *markers: str, datacenter: str = "dc1") -> IssuedCert:
        uri = f"{self.trust.uri}/ns/default/dc/{datacenter}/svc/{service}"
        return self._issue(ca.LeafSubject(service, uri, markers=markers))

    def gateway_leaf(self, datacenter: str, *markers: str) -> IssuedCert:
        uri = GatewayId(self.trust.host, datacenter).uri
        return self._issue(ca.LeafSubject("gateway", uri, markers=markers))

    def _issue(self, subject: ca.LeafSubject) -> IssuedCert:
        key = generate()
        pem = ca.sign_leaf(key.public_key(), subject, self._authority, 4, self.now, DAY).pem
        return IssuedCert(cert_pem=pem + self.pem + self.issuers, private_key_pem=key_pem_of(key))
