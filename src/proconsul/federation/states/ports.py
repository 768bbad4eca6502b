"""The interface between the federation's routines on a leader and the server that runs them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from proconsul.cluster.rate import Signal
from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.federation.states import (
    FederationState,
    FederationStateRequest,
    IndexedFederationStates,
)


class FederationServer(Protocol):
    """The server that the federation works for. All methods run on the main loop."""

    @property
    def datacenter(self) -> str: ...

    @property
    def primary_datacenter(self) -> str: ...

    @property
    def primary_appeared(self) -> Signal:
        """Fires when a server of the primary datacenter becomes known, so that retries need not wait."""
        ...

    def states(self) -> Sequence[FederationState]:
        """Returns our datacenter's copy of the federation states, sorted by datacenter name."""
        ...

    def local_gateways(self) -> Sequence[CheckServiceNode]:
        """Returns the mesh gateways that are registered in our own catalog."""
        ...

    async def wait_for_change(self, seen: Callable[[], object], timeout_s: float) -> None:
        """Waits until the value of `seen()` may have changed, or for `timeout_s`."""
        ...

    async def apply_locally(self, request: FederationStateRequest) -> None:
        """Commits the request to our own datacenter's Raft. Raises `ProconsulError`."""
        ...

    async def fetch_from_primary(self, min_index: int) -> IndexedFederationStates:
        """Makes a blocking `FederationState.List` call to the primary, with the replication token."""
        ...

    async def confirmed_datacenters(self) -> set[str]:
        """Returns the datacenters that have a state on the primary's leader. Raises `ForeignPrimaryError`."""
        ...

    def replication_token(self) -> str:
        """Returns the current `acl.tokens.replication`."""
        ...

    async def apply_in_primary(self, request: FederationStateRequest) -> None:
        """Makes a `FederationState.Apply` call to the primary, with the replication token."""
        ...

    def knows_datacenter(self, datacenter: str) -> bool:
        """Returns True if the WAN pool has servers of `datacenter`, alive or not."""
        ...
