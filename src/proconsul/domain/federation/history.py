"""What servers remember about the federation: when they last saw others, and their services.

Each server keeps its own copy outside Raft. Consul has none of these types.

Whole catalogs would be large, and outdated health misleads, so only names are kept. They travel through the
primary, and digests keep unchanged lists off the WAN. Reading them directly would send the replication token
to any datacenter that gossip names. A server filters a list by the policies that are valid in the list's
datacenter.

See docs/design/diagnosis.md.
"""

from collections.abc import Collection, Sequence
from typing import Annotated

from msgspec import Meta, field

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.topology import Topology
from proconsul.domain.options import QueryOptions

DATACENTERS_MAX = 1024
STRANGERS_MAX = 64
"""How many datacenters without a federation state are probed. Gossip may name thousands of invented ones."""
BRANCHES_MAX = 1024
"""The limit for branches, which do not count towards `DATACENTERS_MAX`."""

type UnixSeconds = Annotated[float, Meta(ge=0, le=1e11)]


class NameList(GoStruct, frozen=True):
    """The names of one datacenter's services, one per line. A single string needs the least memory."""

    lines: str = ""
    digest: str = ""
    default_allow: bool = False
    """The default ACL policy of that datacenter."""
    is_public: bool = False
    """True if the list was read without a token, so that it may be incomplete."""


class NameExchange(GoStruct, frozen=True):
    """A secondary's request to the primary. `digests` are those of the lists that it has."""

    token: str = ""
    source_datacenter: str = ""
    digests: dict[str, str] = field(default_factory=dict)
    own: NameList | None = None
    version: str = ""
    """If set, it only asks whether this is still the version of the primary's lists."""


class NameUpdates(GoStruct, frozen=True):
    """The digests of the primary's lists, and some of the lists that the secondary lacks."""

    digests: dict[str, str] = field(default_factory=dict)
    lists: dict[str, NameList] = field(default_factory=dict)
    version: str = ""
    """A digest of all digests."""


class LastKnownRequest(QueryOptions, frozen=True):
    """Asks a server of our own datacenter what it remembers of the datacenter `about`, which may be empty."""

    about: str = ""


class LastKnown(GoStruct, frozen=True):
    """`last_seen` has Unix seconds by datacenter. `services` is None if the server has no list."""

    last_seen: dict[str, float] = field(default_factory=dict)
    services: list[str] | None = None
    silent: tuple[str, ...] = ()
    """The neighbours that have not responded to the last ping."""
    often_offline: tuple[str, ...] = ()
    topology: Topology | None = None
    """It is left out of a response about one datacenter."""

    def is_away(self, datacenter: str) -> bool:
        """Returns True for an often-offline datacenter that is known to be silent, and need not be asked."""
        return datacenter in self.often_offline and datacenter in self.silent


def within_limits(names: Sequence[str], branches: Collection[str]) -> list[str]:
    """Returns the first `DATACENTERS_MAX` full members, and then the first `BRANCHES_MAX` branches."""
    members = [name for name in names if name not in branches]
    return members[:DATACENTERS_MAX] + [name for name in names if name in branches][:BRANCHES_MAX]
