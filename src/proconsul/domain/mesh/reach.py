"""The messages by which an SSH entrance asks what a person may reach."""

from enum import StrEnum

from proconsul.domain.base import GoStruct
from proconsul.domain.options import QueryOptions

REACHED_MAX = 100
"""The most services in one list."""
TARGETS_MAX = 256
"""The most targets in one request."""


class SiteService(GoStruct, frozen=True, order=True):
    """A service in one datacenter. The case of its letters does not matter."""

    service: str = ""
    datacenter: str = ""


class ReachRequest(QueryOptions, frozen=True):
    """The request of `Entrance.Check` and `Entrance.Reach`."""

    datacenter: str = ""
    person: str = ""
    targets: tuple[SiteService, ...] = ()
    """The services that a call tries in turn. Without any, `Entrance.Reach` lists all."""
    is_final: bool = False
    """True if another server asks for a confirmation, so that no further one is asked."""


class ReachVerdict(GoStruct, frozen=True):
    """The response of `Entrance.Check`."""

    denied: bool = False
    """True if the intentions deny the calls to all targets. False does not promise that one is allowed."""


class Presence(StrEnum):
    """What the catalog of its datacenter says about a service."""

    UP = "up"
    DOWN = "down"
    """No instance is healthy."""
    UNKNOWN = "unknown"
    """The datacenter has not responded, so the service may not even exist."""


class ReachedService(GoStruct, frozen=True):
    """A service that a person's intentions allow."""

    service: str = ""
    """`*` stands for the services of a silent datacenter whose names are not known."""
    datacenter: str = ""
    presence: Presence = Presence.UNKNOWN
    ports: tuple[int, ...] = ()
    """The ports of the service itself that she may use, as far as they are known."""
    only_some_requests: bool = False
    """True if HTTP rules or a JWT decide each request."""
    checks_port: bool = False
    """True for a device that is declared, or has several ports. Other calls may name any port."""

    @property
    def is_udp_only(self) -> bool:
        """True for a device without a TCP port, which SSH cannot reach."""
        return self.checks_port and not self.ports

    @property
    def is_placeholder(self) -> bool:
        return self.service == "*" and self.presence is Presence.UNKNOWN


class ReachList(GoStruct, frozen=True):
    """The response of `Entrance.Reach`."""

    services: tuple[ReachedService, ...] = ()
    is_cut: bool = False
    """True if she may be allowed more services than are listed."""
