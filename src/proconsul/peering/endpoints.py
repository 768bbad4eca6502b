"""The subsystem of cluster peering."""

from proconsul.peering.listing import PeeringReads
from proconsul.peering.management import Management
from proconsul.peering.reads import ProxyReads
from proconsul.peering.shared_services import SharedServices
from proconsul.peering.streams import PeeringStreams
from proconsul.raft.node import RaftNode
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem


def peering(context: ServerContext, streams: PeeringStreams, raft: RaftNode) -> Subsystem:
    """Returns the endpoints and the leader routines of cluster peering."""
    tracker = streams.tracker
    listing = PeeringReads(context, tracker, lambda: raft.applied_index)
    owners = Management(context, tracker), listing, ProxyReads(context), SharedServices(context)
    routines = {"peering streams": streams.run, "peering status": listing.announce_changes}
    return Subsystem(
        [endpoint for owner in owners for endpoint in owner.endpoints()],
        leader_routines=routines if context.config.peering.enabled else {},
    )
