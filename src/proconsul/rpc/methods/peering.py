"""The RPCs for cluster peering. Consul serves the methods of `Peering` by gRPC only."""

from proconsul.domain import options as o
from proconsul.domain.catalog.types import IndexedServiceList
from proconsul.domain.federation.states import InspectRequest, ServerReport
from proconsul.domain.peering import requests as pr
from proconsul.rpc.table import Access, Method, Owner, Routing, write

# fmt: off
PEERING_GENERATE_TOKEN = write("Peering.GenerateToken", pr.GenerateTokenRequest, pr.GenerateTokenResponse,
    owner=Owner.DATACENTER, timer="consul.peering.generate_token")
PEERING_ESTABLISH = write("Peering.Establish", pr.EstablishRequest, None,
    owner=Owner.DATACENTER, timer="consul.peering.establish")
PEERING_DELETE = write("Peering.Delete", pr.DeleteRequest, None,
    owner=Owner.DATACENTER, timer="consul.peering.delete")
PEERING_READ = Method("Peering.Read", pr.PeeringQuery, pr.IndexedPeering, timer="consul.peering.read")
PEERING_LIST = Method("Peering.List", pr.PeeringQuery, pr.IndexedPeerings, timer="consul.peering.list")
PEERING_TRUST_BUNDLE = Method("Peering.TrustBundleRead", pr.PeeringQuery, pr.IndexedTrustBundle,
    timer="consul.peering.trust_bundle_read")
PEERING_TRUST_BUNDLES = Method("Peering.TrustBundleListByService",
    pr.ServiceBundlesQuery, pr.IndexedTrustBundles, timer="consul.peering.trust_bundle_list_by_service")

INTERNAL_PEERED_UPSTREAMS = Method("Internal.PeeredUpstreams", o.DCSpecificRequest, pr.IndexedPeeredServices)
INTERNAL_DIALED_PEERINGS = Method("Internal.DialedPeerings", pr.ServiceBundlesQuery, pr.IndexedPeerings)
INTERNAL_EXPORTED_SERVICES = Method("Internal.ExportedPeeredServices",
    o.DCSpecificRequest, pr.IndexedExportedServices)
INTERNAL_EXPORTED_TO_PEER = Method("Internal.ExportedServicesForPeer",
    o.ServiceDumpRequest, IndexedServiceList, accepts_peer=True)
INTERNAL_LIST_EXPORTS = Method("Internal.ListExports", o.DCSpecificRequest, pr.IndexedExports)
INTERNAL_LIST_IMPORTS = Method("Internal.ListImports", o.DCSpecificRequest, pr.IndexedImports)

# Consul has none of these. Any server diagnoses the peerings, and asks the leader only about the streams.
INTERNAL_PEERING_STATUS = Method("Internal.PeeringStatus", o.DCSpecificRequest, ServerReport,
    Routing.DATACENTER, is_synchronous=False)
# The same for a server's recovery token, which no other server can check.
INTERNAL_UNFILTERED_PEERING_STATUS = Method("Internal.UnfilteredPeeringStatus",
    o.DCSpecificRequest, ServerReport, Routing.HERE, access=Access.SERVERS, is_synchronous=False)
INTERNAL_PEER_STREAMS = Method("Internal.PeerStreams", InspectRequest, ServerReport, Routing.HERE,
    access=Access.SERVERS, is_rate_limited=False)

PEERING_METHODS = frozenset(value.name for value in globals().values() if isinstance(value, Method))
"""The names of all methods above."""
