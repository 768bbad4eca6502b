"""The requests and the report of `federation confine`, which Consul does not have."""

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.arrival import ArrivalReport
from proconsul.domain.federation.removal import Exposure
from proconsul.domain.options import WriteRequest


class ConfineRequest(WriteRequest, frozen=True):
    """`target` is to become a branch. `datacenter` is the one that responds."""

    datacenter: str = ""
    target: str = ""
    dry_run: bool = False
    keep_connections: bool = False


class Confinement(GoStruct, frozen=True):
    """What was done, or would be done. If there is a `refusal`, nothing was changed."""

    refusal: str = ""
    relays: tuple[str, ...] = ()
    tokens: int = 0
    """How many tokens of its machines stop working in other datacenters."""
    starts_rotation: bool = False
    """True if the command itself rotates the agents' CA."""
    unconfirmed: tuple[str, ...] = ()
    """The datacenters that did not respond. They follow when they can be reached."""
    exposures: tuple[Exposure, ...] = ()
    warnings: tuple[str, ...] = ()
    """Sentences about the config entries that no longer apply there."""
    arrival: ArrivalReport | None = None
    """Which datacenters have the change. None for a dry run."""


class Obstacles(GoStruct, frozen=True):
    """What one datacenter has that defeats confinement. Each sentence names the remedy."""

    to_any_branch: tuple[str, ...] = ()
    to_being_confined: tuple[str, ...] = ()
