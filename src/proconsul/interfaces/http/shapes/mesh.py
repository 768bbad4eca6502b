"""The bodies of the routes about the service mesh."""

from datetime import datetime
from typing import Any

from msgspec import UNSET, UnsetType

from proconsul.domain.base import GoStruct, Uint64
from proconsul.domain.catalog.types import ServiceName
from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.mesh.call.access import CallAccess
from proconsul.domain.mesh.config_entries.directories import Checkout, EntryClaim
from proconsul.domain.mesh.discovery_chain.types import CompiledDiscoveryChain


class DiscoveryChainResult(GoStruct, frozen=True):
    """The compiled routing of a service."""

    chain: CompiledDiscoveryChain | None


class DirectoryChange(GoStruct, frozen=True):
    """What a transaction does to one config entry."""

    op: str = ""
    """`upsert`, `delete`, or `keep` to change only the claim."""
    kind: str = ""
    name: str = ""
    index: Uint64 = 0
    """The entry must have this `ModifyIndex`. 0 means that it must not exist."""
    owner: str = ""
    """The entry must belong to this directory. "" means that it must belong to none."""
    entry: dict[str, Any] | None = None
    """The entry that `upsert` writes."""
    claim: EntryClaim | None = None
    """The directory's claim afterwards. Without one, the entry then belongs to no directory."""


class DirectoryTransaction(GoStruct, frozen=True):
    """All changes of one directory."""

    directory: str = ""
    revision: str = ""
    """The directory's record must have this revision. "" means that it must not exist."""
    export: str = ""
    """The ID of the directory's last export, which the record then lists as applied."""
    changes: list[DirectoryChange] | None = None
    checkout: Checkout | None = None
    """Where the changes come from. The record lists it until others have changed all its entries."""


class DirectoryTransactionResult(GoStruct, frozen=True):
    """The outcome of a valid transaction."""

    applied: bool
    """False if a condition has failed, so that nothing was changed."""
    warnings: list[str]
    """The written entries that branches do not get whole."""


class ReviewedChange(GoStruct, frozen=True, forbid_unknown_fields=True):
    """A write or a deletion of either a config entry or an intention."""

    op: str = "upsert"
    """`upsert` or `delete`, or `create` for an intention that must not exist."""
    entry: dict[str, Any] | None = None
    """The body of the write. A deletion needs only `Kind` and `Name`."""
    intention: dict[str, Any] | None = None
    """The body of the write, with both names. With an `ID`, it replaces or deletes that intention."""


class ReviewedChanges(GoStruct, frozen=True, forbid_unknown_fields=True):
    """The changes of entries count as one transaction. Those of intentions follow in their order."""

    changes: tuple[ReviewedChange, ...] = ()
    is_preview: bool = False
    """With it, a token that reads all entries needs no permission to write, as for `config diff`."""


class NameMistake(GoStruct, frozen=True):
    """A name with which an intention would match nothing."""

    name: str
    reason: str
    """A message that has the right spelling."""


class IntentionSides(GoStruct, frozen=True):
    """The source and the destination of an intention, as commands spell them."""

    source: str
    destination: str


class IntentionCheckResult(GoStruct, frozen=True):
    """The decision of the intentions about a connection."""

    allowed: bool
    access: CallAccess | UnsetType = UNSET
    """With `requests`: `allow`, `deny`, or `depends` if only some HTTP requests are allowed."""
    port: int | UnsetType = UNSET
    """The `port` of the request. An agent that ignores that parameter leaves it out."""


class ConnectAuthorization(GoStruct, frozen=True):
    """The decision about the owner of a certificate."""

    authorized: bool
    reason: str


class PublicCARoot(GoStruct, frozen=True):
    """The fields of a root that clients get. Its signing key is not among them."""

    id: str
    name: str
    serial_number: int
    signing_key_id: str
    external_trust_domain: str
    not_before: datetime
    not_after: datetime
    root_cert: str
    intermediate_certs: list[str] | None
    active: bool
    private_key_type: str
    private_key_bits: int
    create_index: int
    modify_index: int


class CARootList(GoStruct, frozen=True):
    """The roots that the mesh trusts."""

    active_root_id: str
    trust_domain: str
    roots: list[PublicCARoot]


class TrustAnchorBundle(GoStruct, frozen=True):
    """The roots with constraints that exclude removed datacenters and revoked machines."""

    certificates: str
    """In PEM. A TLS library loads them in place of the roots."""
    cutoffs: int
    """When this number rises, open connections may be those of an excluded caller."""
    branches: dict[str, str]
    """The anchors (PEM) of each other branch. Trust them only for that branch, which can sign any name."""
    called: dict[str, CalledCutoffs]
    """By datacenter. When these counts rise, open connections may lead to an excluded machine."""
    in_branch: bool
    """True if this datacenter is a branch."""
    personal_identities: list[str]
    """Hashes of the identities of people, which `*` does not admit."""


class VirtualIPOwner(GoStruct, frozen=True):
    """A service that had a virtual IP."""

    service_name: ServiceName
    peer: str


class VirtualIPAssignment(GoStruct, frozen=True):
    """The result of assigning virtual IPs to a service."""

    found: bool
    unassigned_from: list[VirtualIPOwner] | None
