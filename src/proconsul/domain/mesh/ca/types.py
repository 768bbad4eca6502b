"""The certificate authority's structs (`agent/structs/connect_ca.go`)."""

from typing import Annotated, Any

from msgspec import UNSET, Raw, UnsetType, field

from proconsul.domain.base import ZERO_TIME, GoStruct, Int64, Uint64, bytes_of
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.ca.spiffe import trust_domains
from proconsul.domain.options import QueryMeta, WriteRequest
from proconsul.util.validity import Validity
from proconsul.wire.gotime import decode_time

CA_SET_ROOTS = "set-roots"
CA_SET_CONFIG = "set-config"
CA_SET_PROVIDER_STATE = "set-provider-state"
CA_DELETE_PROVIDER_STATE = "delete-provider-state"
CA_SET_ROOTS_AND_CONFIG = "set-roots-config"
CA_INCREMENT_PROVIDER_SERIAL = "increment-provider-serial"
CA_LEAF_INCREMENT_INDEX = "increment-index"

# The prefixes of the IDs of provider states whose key is in Vault.
VAULT_STATE = "vault:"
VAULT_PRIMARY_STATE = "vault:primary:"

RETIRED_STATE = "retired:"
"""The prefix for the key of a root that was replaced after the snapshot from which the key comes."""


class CARoot(GoStruct, frozen=True, gc=False):
    """A root certificate. `signing_key` is never sent to clients."""

    id: str = ""
    name: str = ""
    serial_number: Uint64 = 0
    signing_key_id: str = ""
    external_trust_domain: str = ""
    raw_not_before: Raw = ZERO_TIME
    raw_not_after: Raw = ZERO_TIME
    root_cert: str = ""
    intermediate_certs: list[str] | None = None
    signing_cert: str = ""
    signing_key: str = ""
    active: bool = False
    raw_rotated_out_at: Raw = ZERO_TIME
    private_key_type: str = ""
    private_key_bits: Int64 = 0
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def rotated_out_ns(self) -> int:
        """When another root became active, in nanoseconds since 1970; negative if that has not happened."""
        return decode_time(bytes_of(self.raw_rotated_out_at))


class IndexedCARoots(QueryMeta, frozen=True, gc=False):
    """The trusted roots, and the trust domain (`<cluster id>.<domain>`)."""

    active_root_id: str = ""
    trust_domain: str = ""
    roots: list[CARoot] | None = None

    @property
    def trust_domains(self) -> frozenset[str]:
        """The trust domains whose services belong to the mesh."""
        return trust_domains(
            self.trust_domain, (root.external_trust_domain for root in self.roots or ())
        )


class CAConfiguration(GoStruct, frozen=True, gc=False):
    cluster_id: Annotated[str, Tag.NO_JSON] = ""
    provider: str = ""
    config: dict[str, Any] | None = None
    state: dict[str, str] | None = None
    force_without_cross_signing: bool = False
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class CAConsulProviderState(GoStruct, frozen=True, gc=False):
    """The key and certificates of a provider, which only servers may see."""

    id: str = ""
    private_key: str = ""
    root_cert: str = ""
    intermediate_cert: str = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def signing_cert(self) -> str:
        """The certificate of `private_key`."""
        return self.intermediate_cert or self.root_cert

    @property
    def in_vault(self) -> bool:
        """True if `private_key` is only a reference to a key in Vault."""
        return self.id.startswith(VAULT_STATE)

    @property
    def is_delegated(self) -> bool:
        """True if the datacenter got this certificate as a secondary."""
        return bool(self.intermediate_cert) and not self.id.startswith(VAULT_PRIMARY_STATE)

    @property
    def is_retired(self) -> bool:
        """True for the key of a former root, which signs only until a handover ends."""
        return self.id.startswith(RETIRED_STATE)

    def root_in(self, roots: list[CARoot]) -> CARoot | None:
        """Returns the one of `roots` under which this key signs."""
        wanted = self.root_cert.strip()
        return next((root for root in roots if root.root_cert.strip() == wanted), None)


class CARequest(WriteRequest, frozen=True, gc=False):
    """Changes the CA. `index` is the modify index of the roots that a new set replaces."""

    op: str = ""
    datacenter: str = ""
    index: Uint64 = 0
    roots: list[CARoot] | None = None
    config: CAConfiguration | None = None
    provider_state: CAConsulProviderState | None = None


class CALeafRequest(WriteRequest, frozen=True, gc=False):
    op: str = CA_LEAF_INCREMENT_INDEX
    datacenter: str = ""


class Requester(GoStruct, frozen=True, gc=False):
    """The datacenter, and if it is known the machine, from which a signing request comes."""

    datacenter: str = ""
    enrolment_id: str = ""


class CASignRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    csr: str = field(default="", name="CSR")
    requester: Requester | UnsetType = UNSET
    """Consul lacks it. Each server on the way checks it against the sender's certificate."""
    person: str | UnsetType = UNSET
    """For whom an SSH entrance calls. A server that ignores it finds no permission in that token."""


class IssuedCert(GoStruct, frozen=True, gc=False):
    serial_number: str = ""
    cert_pem: str = ""
    private_key_pem: str = ""
    service: str = ""
    service_uri: str = ""
    agent: Annotated[str, Tag.NO_JSON] = ""
    agent_uri: Annotated[str, Tag.NO_JSON] = ""
    raw_valid_after: Raw = ZERO_TIME
    raw_valid_before: Raw = ZERO_TIME
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    @property
    def validity(self) -> Validity:
        times = self.raw_valid_after, self.raw_valid_before
        return Validity(*(decode_time(bytes_of(raw)) / 1e9 for raw in times))


class SignedResponse(GoStruct, frozen=True, gc=False):
    """The answer of AutoEncrypt: the agent's certificate, and the CAs to trust."""

    issued_cert: IssuedCert = IssuedCert()
    connect_ca_roots: IndexedCARoots = field(default=IndexedCARoots(), name="ConnectCARoots")
    manual_ca_roots: list[str] | None = field(default=None, name="ManualCARoots")
    gossip_key: str = ""
    verify_server_hostname: bool = False
