"""The causes that probes between servers find, which also say where the route fails."""

from enum import Enum, auto

from proconsul.domain.diagnosis.findings import PlainCause


class Side(Enum):
    """The end of the route that has the faulty component."""

    SOURCE = auto()
    DESTINATION = auto()
    DIALED = auto()
    """The gateway that the server has dialed, which may belong to either datacenter."""
    BOTH = auto()
    """The two ends differ, which does not show which of them is wrong."""


class ProbeReach(Enum):
    """How far the failed probe is known to have come."""

    UNKNOWN = auto()
    FIRST_GATEWAY = auto()
    """It failed at the first gateway or at a relay, which says nothing about the destination."""
    SERVER = auto()
    """It passed all gateways, and failed at the server."""
    RESPONSE = auto()
    """A server has responded, so the route itself works."""


class RouteCause(PlainCause, frozen=True, eq=False):
    """The cause of a failed probe."""

    side: Side = Side.DESTINATION
    reach: ProbeReach = ProbeReach.UNKNOWN
    part: str = ""
    """The field `Part` of reports, if the hop would mislead: a dead remote gateway fails at the hop SNI."""
