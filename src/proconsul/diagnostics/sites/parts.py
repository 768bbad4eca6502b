"""The parts of a server from which the findings of sites are made."""

from collections.abc import Collection
from dataclasses import dataclass

from proconsul.acl.resolver import TokenResolver
from proconsul.federation.status.history.recorder import Recorder
from proconsul.federation.status.reporter import StatusReporter
from proconsul.net.tls_config import TlsContexts
from proconsul.peering.status.reporter import PeeringReporter
from proconsul.rpc.dialer import Destination
from proconsul.server.context import ServerContext
from proconsul.server.network import ServerNetwork
from proconsul.server.operator.status import RaftViews
from proconsul.server.routes import ServerRoutes
from proconsul.server.scheduled_snapshots.schedule import ScheduledSnapshots


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteParts:
    """The dependencies of `diagnostics.sites`."""

    context: ServerContext
    network: ServerNetwork
    routes: ServerRoutes
    views: RaftViews
    tls: TlsContexts | None
    tokens: TokenResolver
    reporter: StatusReporter
    recorder: Recorder
    peering: PeeringReporter
    snapshots: ScheduledSnapshots
    detoured: Collection[str]
    """A live view of the datacenters to which this server takes a detour."""

    def known_sites(self) -> set[str]:
        """Returns all datacenters, including those that are listed but have never connected."""
        listed = {row.datacenter for row in self.context.membership.current.members()}
        return {self.context.datacenter, *self.recorder.datacenters(), *listed}

    def servers_of(self, site: str) -> list[Destination]:
        """Returns the site's servers. The one that we ping is first, since a new connection costs traffic."""
        return sorted(self.routes.servers(site), key=self.network.pings.silence_s)
