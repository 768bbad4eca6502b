"""The request and the report of `federation remove`, which Consul does not have."""

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.arrival import ArrivalReport
from proconsul.domain.options import WriteRequest


class RemovalRequest(WriteRequest, frozen=True):
    """`target` is to be removed, or with `undo` admitted again. `datacenter` is the one that responds."""

    datacenter: str = ""
    target: str = ""
    dry_run: bool = False
    undo: bool = False
    force: bool = False
    """Removes a name that the primary does not know, since its disks may be from before that one joined."""
    keep_connections: bool = False


class Exposure(GoStruct, frozen=True):
    """A secret or an access that the machines of a removed datacenter keep, and how to end that."""

    description: str
    commands: tuple[str, ...] = ()


class Removal(GoStruct, frozen=True):
    """What was done, or would be done. If there is a `refusal`, nothing was changed."""

    refusal: str = ""
    servers: tuple[str, ...] = ()
    gateways: int = 0
    tokens: tuple[str, ...] = ()
    """Accessor IDs."""
    invitations: int = 0
    unconfirmed: tuple[str, ...] = ()
    """The remaining servers that did not respond, or whole datacenters if none of their servers is known."""
    exposures: tuple[Exposure, ...] = ()
    cut_off: tuple[str, ...] = ()
    """The spokes that lose their last relay."""
    connections: str = ""
    """A sentence that says which open connections of the mesh are closed."""
    arrival: ArrivalReport | None = None
    """Which datacenters have the change. None for a dry run."""
