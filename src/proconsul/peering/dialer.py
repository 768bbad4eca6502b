"""The side of a peering that has used the token, and connects to the other."""

from __future__ import annotations

from proconsul.domain.peering.types import Peering
from proconsul.peering.tracker import Cause, PeerError
from proconsul.server.context import ServerContext


async def exchange_secret(
    context: ServerContext, peering: Peering, establishment_secret: str
) -> str:
    """Trades the token's secret for that of the stream. Raises `PeerError`."""
    raise PeerError(Cause.UNREACHABLE, "the stream is not built yet")
