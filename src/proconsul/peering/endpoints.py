"""The subsystem of cluster peering."""

from __future__ import annotations

from proconsul.peering.reads import ProxyReads
from proconsul.peering.tracker import StreamTracker
from proconsul.server.context import ServerContext
from proconsul.server.subsystem import Subsystem


def peering(context: ServerContext, tracker: StreamTracker) -> Subsystem:
    """Returns the endpoints and the leader routines of cluster peering."""
    return Subsystem(ProxyReads(context).endpoints())
