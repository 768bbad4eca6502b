"""The RPCs for the status of servers, Raft, autopilot, gossip keys and events."""

from msgspec import UNSET, UnsetType

from proconsul.domain import options as o
from proconsul.domain.base import GoStruct
from proconsul.domain.federation import states as f
from proconsul.domain.operator import autopilot as ap
from proconsul.domain.operator import types as op
from proconsul.domain.operator.copies import SignedClaim
from proconsul.domain.operator.standing import StandingReport
from proconsul.rpc.table import Access, BranchAccess, Empty, Method, Owner, Routing, write


class RaftStatsRequest(GoStruct, frozen=True, gc=False):
    """Consul's request is empty. It ignores our field, whereas it would log an unknown method."""

    describe: str | UnsetType = UNSET
    """The gossip pool for `RaftStats.description`: `lan` or `wan`."""
    report: bool | UnsetType = UNSET
    """True asks for `RaftStats.report`."""
    claim: SignedClaim | UnsetType = UNSET
    """Asks for `RaftStats.claims`: those of other processes with the sender's identity."""
    is_relayed: bool | UnsetType = UNSET
    """True if a server passes the claim on, which happens only once."""
    departure_of: str | UnsetType = UNSET
    """The name of a node, for `RaftStats.has_left`."""


class SelfDescription(GoStruct, frozen=True):
    """A server's name, gossip address and tags in one pool, from the server itself."""

    name: str
    host: str
    port: int
    tags: dict[str, str]
    is_leaving: bool = False


class RaftStats(GoStruct, frozen=True, gc=False):
    """The response of `Status.RaftStats` (autopilot.ServerStats): how far this server's log is."""

    last_contact: str = ""
    last_term: int = 0
    last_index: int = 0
    capabilities: str | UnsetType = UNSET
    """Our own field, in the form of the Serf tag."""
    description: SelfDescription | UnsetType = UNSET
    report: StandingReport | UnsetType = UNSET
    claims: tuple[SignedClaim, ...] | UnsetType = UNSET
    has_left: bool | UnsetType = UNSET
    """False for a node that is alive or only silent, and unset if this server knows nothing about it."""


class StateDigestRequest(GoStruct, frozen=True, gc=False):
    """`checkpoint` is the SHA-256 of a checkpoint's data, which only servers with that log entry know."""

    checkpoint: str = ""


class StateDigest(GoStruct, frozen=True):
    """The response of `Status.StateDigest` (docs/design/consensus.md)."""

    server_id: str = ""
    scheme: str = ""
    """Digests of different schemes cannot be compared."""
    tables: dict[str, str] | None = None
    """The digests by table. None if the server has not computed them for this checkpoint."""
    can_vote: bool = False


# fmt: off
# Operators must be able to repair an overloaded cluster, so most calls here have no rate limit.
STATUS_PING = Method("Status.Ping", Empty | None, Empty, Routing.HERE, is_rate_limited=False,
    needs_state=False, branch=BranchAccess("Learns that the server responds."))
STATUS_LEADER = Method("Status.Leader", o.DCSpecificRequest, str, Routing.DATACENTER, is_rate_limited=False,
    needs_state=False, branch=BranchAccess("Learns the leader's address.", is_public=True))
STATUS_PEERS = Method("Status.Peers", o.DCSpecificRequest, list[str] | None, Routing.DATACENTER,
    is_rate_limited=False, needs_state=False)
STATUS_RAFT_STATS = Method("Status.RaftStats", RaftStatsRequest | None, RaftStats, Routing.HERE,
    is_rate_limited=False, needs_state=False)
STATUS_STATE_DIGEST = Method("Status.StateDigest", StateDigestRequest, StateDigest, Routing.HERE,
    access=Access.SERVERS, is_rate_limited=False, needs_state=False)
STATUS_CLOCK = Method("Status.Clock", o.DCSpecificRequest, f.ServerClock, Routing.DATACENTER,
    is_rate_limited=False, needs_state=False, branch=BranchAccess("Learns the server's time."))
STATUS_DIAL_BACK = Method("Status.DialBack", f.DialBackRequest, str, Routing.HERE, is_rate_limited=False,
    needs_state=False, branch=BranchAccess("Has one of its own servers dialled, at most once a second.",
        subject=lambda request: request.source_datacenter))

OPERATOR_FOLLOW_PRIMARY = write("Operator.FollowPrimary", o.DCSpecificRequest, bool,
    owner=Owner.DATACENTER, is_rate_limited=False)
OPERATOR_RAFT_GET_CONFIGURATION = Method("Operator.RaftGetConfiguration",
    o.DCSpecificRequest, op.RaftConfigurationResponse, is_rate_limited=False)
OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS = write("Operator.RaftRemovePeerByAddress",
    op.RaftRemovePeerRequest, Empty, owner=Owner.DATACENTER, is_rate_limited=False, is_protected=False)
OPERATOR_RAFT_REMOVE_PEER_BY_ID = write("Operator.RaftRemovePeerByID", op.RaftRemovePeerRequest, Empty,
    owner=Owner.DATACENTER, is_rate_limited=False, is_protected=False)
OPERATOR_TRANSFER_LEADER = write("Operator.TransferLeader",
    op.TransferLeaderRequest, op.TransferLeaderResponse, owner=Owner.DATACENTER, is_rate_limited=False,
    is_protected=False)
OPERATOR_AUTOPILOT_GET_CONFIGURATION = Method("Operator.AutopilotGetConfiguration",
    o.DCSpecificRequest, op.AutopilotConfig, is_rate_limited=False)
OPERATOR_AUTOPILOT_SET_CONFIGURATION = write("Operator.AutopilotSetConfiguration",
    op.AutopilotSetConfigRequest, bool, owner=Owner.DATACENTER, is_rate_limited=False)
OPERATOR_USAGE = Method("Operator.Usage", op.UsageRequest, op.Usage, is_rate_limited=False)
OPERATOR_SERVER_HEALTH = Method("Operator.ServerHealth", o.DCSpecificRequest, ap.OperatorHealthReply,
    is_rate_limited=False)
OPERATOR_AUTOPILOT_STATE = Method("Operator.AutopilotState", o.DCSpecificRequest, ap.AutopilotState,
    is_rate_limited=False)

# Marked as writes, so that they are never repeated automatically.
INTERNAL_KEYRING_OPERATION = write("Internal.KeyringOperation",
    op.KeyringRequest, op.KeyringResponses, Routing.HERE, owner=Owner.DATACENTER, is_protected=False)
INTERNAL_EVENT_FIRE = write("Internal.EventFire",
    op.EventFireRequest, op.EventFireResponse, Routing.DATACENTER, owner=Owner.DATACENTER,
    is_protected=False)
