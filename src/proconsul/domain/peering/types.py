"""The rows and commands of cluster peering (`proto/private/pbpeering/peering.proto`).

The log, snapshots and gRPC carry them as protobuf, which `domain.peering.protobuf` converts. The secrets of a
peering are a row of their own, which no request can read.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Raw, field

from proconsul.domain.base import NIL, GoStruct, Uint64
from proconsul.domain.catalog.types import Locality
from proconsul.domain.codec.json_view import optional_time
from proconsul.domain.fields import Tag, ToJson

PENDING, ESTABLISHING, ACTIVE, FAILING = "pending", "establishing", "active", "failing"
"""Only the first two are stored. The leader derives the others from the stream."""
DELETING, TERMINATED = "deleting", "terminated"
"""We have deleted the peering, or the peer has. A terminated peering stays until we delete it too."""


class RemoteInfo(GoStruct, frozen=True, gc=False):
    """Where the peer runs, according to the peer."""

    partition: str = ""
    datacenter: str = ""
    locality: Annotated[Locality | None, Tag.OMIT_EMPTY] = None


class StreamStatus(GoStruct, frozen=True, gc=False):
    """The leader's view of the stream to a peer. It is never stored."""

    imported_services: list[str] | None = None
    exported_services: list[str] | None = None
    raw_last_heartbeat: Annotated[Raw, ToJson(optional_time)] = NIL
    raw_last_receive: Annotated[Raw, ToJson(optional_time)] = NIL
    raw_last_send: Annotated[Raw, ToJson(optional_time)] = NIL


class Peering(GoStruct, frozen=True, gc=False):
    """One side of a peering. The acceptor has generated the token, and the dialer has used it."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    id: Annotated[str, Tag.KEEP_EMPTY] = ""
    name: Annotated[str, Tag.KEEP_EMPTY] = ""
    """Our name for the peer. The peer does not learn it from the stream."""
    partition: str = ""
    raw_deleted_at: Raw = NIL
    meta: dict[str, str] | None = None
    state: Annotated[str, Tag.KEEP_EMPTY, ToJson(lambda state: state.upper() or "UNDEFINED")] = ""
    peer_id: str = ""
    """The ID of the acceptor's row. Only the dialer has it."""
    peer_ca_pems: list[str] | None = None
    peer_server_name: str = ""
    peer_server_addresses: list[str] | None = None
    """`host:port` of the acceptor's servers or mesh gateways. The stream keeps them current."""
    manual_server_addresses: Annotated[list[str] | None, Tag.NO_JSON] = None
    """The token's external addresses, which take precedence and never change."""
    stream_status: Annotated[StreamStatus | None, Tag.KEEP_EMPTY] = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    remote: Annotated[RemoteInfo | None, Tag.KEEP_EMPTY] = None

    @property
    def addresses(self) -> list[str]:
        """The addresses that the dialer connects to. The acceptor has none."""
        return self.manual_server_addresses or self.peer_server_addresses or []

    @property
    def is_dialer(self) -> bool:
        return bool(self.addresses)

    @property
    def has_ended(self) -> bool:
        """True if either side has deleted the peering. The peer then has no access."""
        return self.state in {DELETING, TERMINATED}


class TrustBundle(GoStruct, frozen=True, gc=False):
    """The roots of a peer's mesh CA. The peer chooses all but `peer_name`: see `domain.peering.trust`."""

    trust_domain: str = ""
    peer_name: str = ""
    partition: str = ""
    root_pems: list[str] | None = field(default=None, name="RootPEMs")
    exported_partition: str = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0


class Secret(GoStruct, frozen=True, gc=False):
    """A secret, and the one that is to replace it."""

    secret: str = ""
    pending_secret: str = ""


class Secrets(GoStruct, frozen=True, gc=False):
    """The secrets of a peering. The dialer has only `stream.secret`."""

    peering_id: str = ""
    establishment: Secret | None = None
    """The secret in the token, until it is used."""
    stream: Secret | None = None


class SecretsRequest(GoStruct, frozen=True, gc=False):
    """The command `PEERING_SECRETS_WRITE`. Exactly one of the four steps is set."""

    peering_id: str = ""
    generate: Secret | None = None
    """The acceptor stores the secret of a new token."""
    exchange: Secret | None = None
    """The acceptor replaces the token's `secret` by the stream's `pending_secret`."""
    promote: Secret | None = None
    """The dialer has opened a stream with the pending secret, which thereby becomes the only one."""
    dial: Secret | None = None
    """The dialer stores the secret that it has received in the exchange."""


class PeeringWriteRequest(GoStruct, frozen=True, gc=False):
    """The command `PEERING_WRITE`."""

    peering: Peering = Peering()
    secrets: SecretsRequest | None = None


class TerminateRequest(GoStruct, frozen=True, gc=False):
    """The command `PEERING_TERMINATE`."""

    id: str = ""


class BundleWriteRequest(GoStruct, frozen=True, gc=False):
    """The command `PEERING_TRUST_BUNDLE_WRITE`."""

    bundle: TrustBundle = TrustBundle()


class NameRequest(GoStruct, frozen=True, gc=False):
    """The commands `PEERING_DELETE` and `PEERING_TRUST_BUNDLE_DELETE`."""

    name: str = ""
