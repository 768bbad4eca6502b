"""The rows and commands of cluster peering (`proto/private/pbpeering/peering.proto`).

The log, snapshots and gRPC carry them as protobuf, which `domain.peering.protobuf` converts. The secrets of a
peering are a row of their own, which no request can read.
"""

from typing import Annotated

from msgspec import UNSET, Raw, UnsetType, field

from proconsul.domain.base import NIL, GoStruct, Uint64
from proconsul.domain.codec.json_view import optional_time
from proconsul.domain.fields import Tag, ToJson

# Only `PENDING` and `ESTABLISHING` are stored. The leader derives the others from the stream.
PENDING = "pending"
ESTABLISHING = "establishing"
ACTIVE = "active"
FAILING = "failing"

# We have deleted the peering, or the peer has. A terminated peering stays until we delete it too.
DELETING = "deleting"
TERMINATED = "terminated"

_LIVE = frozenset({"", PENDING, ESTABLISHING, ACTIVE, FAILING})

type UnknownFields = Annotated[bytes | UnsetType, Tag.NO_JSON]
"""The fields that a later version wrote and our schema lacks, as protobuf. They have no effect here."""


def _state_name(state: str) -> str:
    return state.upper() if state.isalpha() else "UNDEFINED"


class RemoteLocality(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY

    region: str = ""
    zone: str = ""
    unknown: UnknownFields = UNSET


class RemoteInfo(GoStruct, frozen=True, gc=False):
    """Where the peer runs, according to the peer."""

    partition: str = ""
    datacenter: str = ""
    locality: Annotated[RemoteLocality | None, Tag.OMIT_EMPTY] = None
    unknown: UnknownFields = UNSET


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
    state: Annotated[str, Tag.KEEP_EMPTY, ToJson(_state_name)] = ""
    """A state that only a later version knows is its number, such as "7"."""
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
    unknown: UnknownFields = UNSET

    @property
    def addresses(self) -> list[str]:
        """The addresses that the dialer connects to. The acceptor has none."""
        return self.manual_server_addresses or self.peer_server_addresses or []

    @property
    def is_dialer(self) -> bool:
        return bool(self.addresses)

    @property
    def has_ended(self) -> bool:
        """True if either side has deleted the peering. Its secrets and imports are then removed."""
        return self.state in {DELETING, TERMINATED}

    @property
    def is_live(self) -> bool:
        """True if the peer may have access. An unknown state denies it, but does not end the peering."""
        return self.state in _LIVE


class TrustBundle(GoStruct, frozen=True, gc=False):
    """The roots of a peer's mesh CA. The peer chooses all but `peer_name`: see `domain.peering.trust`."""

    trust_domain: str = ""
    peer_name: str = ""
    partition: str = ""
    root_pems: list[str] | None = field(default=None, name="RootPEMs")
    exported_partition: str = ""
    create_index: Uint64 = 0
    modify_index: Uint64 = 0
    unknown: UnknownFields = UNSET


class Secret(GoStruct, frozen=True, gc=False):
    """A secret, and the one that is to replace it."""

    secret: str = ""
    pending_secret: str = ""
    unknown: UnknownFields = UNSET


class Secrets(GoStruct, frozen=True, gc=False):
    """The secrets of a peering. The dialer has only `stream.secret`."""

    peering_id: str = ""
    establishment: Secret | None = None
    """The secret in the token, until it is used."""
    stream: Secret | None = None
    unknown: UnknownFields = UNSET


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
