"""The RPCs for the service mesh: its CA, config entries, intentions and gateways."""

from typing import Any

from proconsul.compat.capabilities import Capability
from proconsul.domain import options as o
from proconsul.domain.acl import ssh_access as ssh
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.diagnosis.edge_summary import EdgeQuery, EdgeSummary
from proconsul.domain.federation.link_report import LinkReport
from proconsul.domain.federation.round_trips import RoundTrips
from proconsul.domain.mesh import gateways as gw
from proconsul.domain.mesh import requests as mr
from proconsul.domain.mesh import traffic
from proconsul.domain.mesh import virtual_ips as vip
from proconsul.domain.mesh.ca import people
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.anchors import MeshAnchors
from proconsul.domain.mesh.ca.leaf_holders import LeafHolderAddresses
from proconsul.domain.mesh.config_entries import messages as ce
from proconsul.domain.mesh.config_entries.directories import DirectoryRecords
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction
from proconsul.domain.mesh.discovery_chain import types as dc
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.review.types import Review, ReviewRequest
from proconsul.rpc.table import (
    LARGE_REQUEST_BYTES_MAX,
    Access,
    BranchAccess,
    Empty,
    Method,
    Owner,
    Routing,
    write,
)

# fmt: off
# Only the agents of Consul read these two responses, for their user interface.
INTERNAL_SERVICE_TOPOLOGY = Method("Internal.ServiceTopology", o.ServiceSpecificRequest, dict[str, Any])
INTERNAL_GATEWAY_INTENTIONS = Method("Internal.GatewayIntentions", mr.IntentionQueryRequest, dict[str, Any])
INTERNAL_GATEWAY_SERVICE_DUMP = Method("Internal.GatewayServiceDump",
    o.ServiceSpecificRequest, gw.IndexedServiceDump)
INTERNAL_IMPLICIT_UPSTREAMS = Method("Internal.ImplicitUpstreams",
    vip.ImplicitUpstreamsRequest, vip.IndexedImplicitUpstreams)
INTERNAL_ASSIGN_VIRTUAL_IPS = write("Internal.AssignManualServiceVIPs",
    vip.ManualVIPsRequest, vip.ManualVIPsResponse, owner=Owner.DATACENTER)
INTERNAL_INTENTION_UPSTREAMS = Method("Internal.IntentionUpstreams",
    o.ServiceSpecificRequest, c.IndexedServiceList)
INTERNAL_INTENTION_DESTINATIONS = Method("Internal.IntentionUpstreamsDestination",
    o.ServiceSpecificRequest, c.IndexedServiceList)
INTERNAL_SERVICE_GATEWAYS = Method("Internal.ServiceGateways",
    o.ServiceSpecificRequest, c.IndexedCheckServiceNodes)
INTERNAL_ROUND_TRIPS = Method("Internal.RoundTrips", o.DCSpecificRequest, RoundTrips,
    branch=BranchAccess("Learns the round-trip times from there to the other datacenters."))
INTERNAL_LINKS = Method("Internal.Links", o.DCSpecificRequest, LinkReport, is_synchronous=False,
    branch=BranchAccess("Learns which datacenters a relay does not reach while it has lost another relay."))
INTERNAL_NEAREST_DATACENTERS = Method("Internal.NearestDatacenters", o.DCSpecificRequest, list[Neighbor])

EDGE_DESCRIBE = Method("Edge.Describe", EdgeQuery, EdgeSummary,
    capability=Capability.EDGE, is_synchronous=False)

TRAFFIC_RATES = Method("Traffic.Rates", traffic.TrafficRequest, traffic.DatacenterTraffic,
    is_synchronous=False)
TRAFFIC_SAMPLES = Method("Traffic.Samples", traffic.TrafficRequest, list[traffic.SampledProxy],
    is_synchronous=False)
# A report counts as a read, because it stores nothing durable and may be repeated.
TRAFFIC_REPORT = Method("Traffic.Report", traffic.NodeSamples, Empty, is_synchronous=False)

CONNECT_CA_ROOTS = Method("ConnectCA.Roots", o.DCSpecificRequest, ca.IndexedCARoots,
    branch=BranchAccess("Reads the public roots of the mesh.", is_public=True))
CONNECT_CA_ANCHORS = Method("ConnectCA.Anchors", o.DCSpecificRequest, MeshAnchors,
    capability=Capability.BRANCHES,
    branch=BranchAccess("Reads the mesh's trust anchors, and the names of revoked machines' services.",
    is_public=True))
CONNECT_CA_LEAF_HOLDERS = Method("ConnectCA.LeafHolders", o.DCSpecificRequest, LeafHolderAddresses,
    capability=Capability.MEMBERSHIP)
CONNECT_CA_CONFIGURATION_GET = Method("ConnectCA.ConfigurationGet", o.DCSpecificRequest, ca.CAConfiguration)
CONNECT_CA_CONFIGURATION_SET = write("ConnectCA.ConfigurationSet", ca.CARequest, None, owner=Owner.PRIMARY)
CONNECT_CA_SIGN = write("ConnectCA.Sign", ca.CASignRequest, ca.IssuedCert, owner=Owner.DATACENTER,
    is_protected=False)
CONNECT_CA_SIGN_INTERMEDIATE = write("ConnectCA.SignIntermediate", ca.CASignRequest, str,
    owner=Owner.DATACENTER, is_protected=False)

PEOPLE_LIST = Method("People.List", o.DCSpecificRequest, people.PersonList, Routing.PRIMARY,
    capability=Capability.PEOPLE, is_synchronous=False)
PEOPLE_ADD = write("People.Add", people.AddPersonRequest, people.PersonAddition, Routing.PRIMARY,
    owner=Owner.PRIMARY)
PEOPLE_RESTRICT = write("People.Restrict", people.IdentityRequest, people.IdentityReport,
    Routing.PRIMARY, owner=Owner.PRIMARY)
PEOPLE_REMOVE = write("People.Remove", people.RemovePersonRequest, people.PersonRemovalReport,
    Routing.PRIMARY, owner=Owner.PRIMARY)
PEOPLE_SET_SSH_ACCESS = write("People.SetSshAccess", ssh.SshChangeRequest, ssh.SshChangeReport,
    Routing.PRIMARY, owner=Owner.PRIMARY, capability=Capability.SSH_ENTRANCE)
ENTRANCE_PEOPLE = Method("Entrance.People", o.DCSpecificRequest, ssh.EntranceRoster,
    capability=Capability.SSH_ENTRANCE, is_synchronous=False)
PEOPLE_CERTIFIED = Method("People.Certified", people.CertifiedRequest, people.CertifiedIdentities,
    access=Access.SERVERS, capability=Capability.PEOPLE, is_synchronous=False)

DISCOVERY_CHAIN_GET = Method("DiscoveryChain.Get", mr.DiscoveryChainRequest, dc.DiscoveryChainResponse,
    timer="consul.discovery_chain.get")

CONFIG_ENTRY_APPLY = write("ConfigEntry.Apply", ce.ConfigEntryRequest, bool, Routing.PRIMARY,
    owner=Owner.PRIMARY, is_local=ce.is_local_write, request_bytes_max=LARGE_REQUEST_BYTES_MAX,
    timer="consul.config_entry.apply")
CONFIG_ENTRY_DELETE = write("ConfigEntry.Delete",
    ce.ConfigEntryRequest, ce.ConfigEntryDeleteResponse, Routing.PRIMARY, owner=Owner.PRIMARY,
    is_local=ce.is_local_write, timer="consul.config_entry.delete")
CONFIG_ENTRY_TRANSACT = write("ConfigEntry.Transact", EntryTransaction, bool, Routing.PRIMARY,
    owner=Owner.PRIMARY, request_bytes_max=LARGE_REQUEST_BYTES_MAX)
CONFIG_ENTRY_REVIEW = Method("ConfigEntry.Review", ReviewRequest, Review, is_synchronous=False,
    capability=Capability.CONFIG_TRANSACTIONS, request_bytes_max=LARGE_REQUEST_BYTES_MAX)
CONFIG_ENTRY_DIRECTORIES = Method("ConfigEntry.Directories", o.DCSpecificRequest, DirectoryRecords)
CONFIG_ENTRY_GET = Method("ConfigEntry.Get", mr.ConfigEntryQuery, ce.ConfigEntryResponse,
    timer="consul.config_entry.get")
CONFIG_ENTRY_LIST = Method("ConfigEntry.List", mr.ConfigEntryQuery, ce.IndexedConfigEntries,
    timer="consul.config_entry.list")
CONFIG_ENTRY_LIST_ALL = Method("ConfigEntry.ListAll", o.DCSpecificRequest, ce.IndexedGenericConfigEntries,
    timer="consul.config_entry.listAll")
CONFIG_ENTRY_RESOLVE_SERVICE_CONFIG = Method("ConfigEntry.ResolveServiceConfig",
    mr.ServiceConfigRequest, ce.ServiceConfigResponse, timer="consul.config_entry.resolve_service_config")

INTENTION_APPLY = write("Intention.Apply", ixn.IntentionRequest, str,
    owner=Owner.PRIMARY, timer="consul.intention.apply")
INTENTION_GET = Method("Intention.Get", mr.IntentionQueryRequest, ixn.IndexedIntentions)
INTENTION_LIST = Method("Intention.List", o.DCSpecificRequest, ixn.IndexedIntentions)
# A sidecar accepts no calls without its intentions, and a mesh gateway needs none.
INTENTION_MATCH = Method("Intention.Match", mr.IntentionQueryRequest, ixn.IndexedIntentionMatches,
    awaits_recovery=True)
INTENTION_CHECK = Method("Intention.Check", mr.IntentionQueryRequest, ixn.IntentionQueryCheckResponse,
    awaits_recovery=True)
