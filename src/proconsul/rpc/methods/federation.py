"""The RPCs for federation states, the reports of servers, and promotion and removal."""

from proconsul.compat.capabilities import Capability
from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.rules import READ, PolicyRules
from proconsul.domain.catalog import types as c
from proconsul.domain.diagnosis import history as fh
from proconsul.domain.diagnosis import site_report as sr
from proconsul.domain.diagnosis.alert_ledger import AlertLedger
from proconsul.domain.diagnosis.alert_test import AlertTestReport, AlertTestRequest
from proconsul.domain.diagnosis.connection_report import ConnectionQuery, ConnectionReport
from proconsul.domain.diagnosis.connections import DeliveryRequest
from proconsul.domain.federation import deletions as d
from proconsul.domain.federation import history as h
from proconsul.domain.federation import promotion as p
from proconsul.domain.federation import states as f
from proconsul.domain.federation.arrival import ArrivalReport, ArrivalRequest
from proconsul.domain.federation.confinement import Confinement, ConfineRequest, Obstacles
from proconsul.domain.federation.removal import Removal, RemovalRequest
from proconsul.domain.federation.sync import ChangesResponse, UnitChangesRequest
from proconsul.domain.federation.topology import RelaysRequest, RelaysResponse
from proconsul.rpc.table import (
    LARGE_REQUEST_BYTES_MAX,
    Access,
    BranchAccess,
    Method,
    Owner,
    Routing,
    write,
)

# fmt: off
# Each datacenter publishes its state again after a promotion.
FEDERATION_STATE_APPLY = write("FederationState.Apply", f.FederationStateRequest, bool, Routing.PRIMARY,
    owner=Owner.DATACENTER, request_bytes_max=LARGE_REQUEST_BYTES_MAX, timer="consul.federation_state.apply",
    is_protected=False)
FEDERATION_STATE_GET = Method("FederationState.Get", f.FederationStateQuery, f.FederationStateResponse,
    datacenter_field="target_datacenter", timer="consul.federation_state.get")
FEDERATION_STATE_LIST = Method("FederationState.List", o.DCSpecificRequest, f.IndexedFederationStates,
    timer="consul.federation_state.list", branch=BranchAccess(
        "Learns the names, WAN addresses and health of the gateways of full members.",
        Authorizer(PolicyRules(operator=READ), default_allow=False)))
FEDERATION_STATE_LIST_MESH_GATEWAYS = Method("FederationState.ListMeshGateways",
    o.DCSpecificRequest, c.DatacenterIndexedCheckServiceNodes,
    timer="consul.federation_state.list_mesh_gateways")
# The server that receives these passes them on to the one that the request names.
INTERNAL_FEDERATION_SURVEY = Method("Internal.FederationSurvey",
    f.ServerReportRequest, f.ServerReport, Routing.HERE)
INTERNAL_FEDERATION_LINKS = Method("Internal.FederationLinks",
    f.ServerReportRequest, f.ServerReport, Routing.HERE)
FEDERATION_LAST_KNOWN = Method("Federation.LastKnown", h.LastKnownRequest, h.LastKnown, Routing.HERE)
FEDERATION_SERVICE_NAMES = Method("Federation.ServiceNames", h.NameExchange, h.NameUpdates, Routing.HERE,
    branch=BranchAccess("Reports the names of its own services, and learns no others.",
        subject=lambda request: request.source_datacenter))
INTERNAL_SERVER_DETAILS = Method("Internal.ServerDetails",
    f.ServerReportRequest, f.ServerReport, Routing.HERE)
STATUS_INSPECT = Method("Status.Inspect", f.InspectRequest, f.ServerReport, Routing.HERE,
    access=Access.SERVERS, is_rate_limited=False, needs_state=False)
STATUS_FINDINGS = Method("Status.Findings", sr.SiteReportRequest, sr.SiteReport, Routing.HERE,
    access=Access.SERVERS, is_synchronous=False, is_rate_limited=False, needs_state=False)
FEDERATION_FINDINGS = Method("Federation.Findings", sr.FindingsRequest, sr.FindingsReport, Routing.HERE,
    capability=Capability.SITE_FINDINGS, is_synchronous=False)
FEDERATION_STATUS = Method("Federation.Status", o.DCSpecificRequest, f.ServerReport, Routing.HERE,
    capability=Capability.SITE_FINDINGS, is_synchronous=False)
STATUS_HISTORY = Method("Status.History", fh.HistoryCopyRequest, fh.HistoryCopy, Routing.HERE,
    access=Access.SERVERS, capability=Capability.SITE_FINDINGS, is_synchronous=False,
    is_rate_limited=False, needs_state=False)
FEDERATION_FINDING_HISTORY = Method("Federation.FindingHistory",
    fh.HistoryRequest, fh.HistoryReport, Routing.HERE,
    capability=Capability.SITE_FINDINGS, is_synchronous=False)
FEDERATION_REPORT_DIAL = write("Federation.ReportDial", fh.DialReport, bool, Routing.HERE,
    owner=Owner.DATACENTER, capability=Capability.SITE_FINDINGS, is_protected=False)
# The rows are not in Raft, so any server stores them, also without a leader.
ENTRANCE_RECORD = write("Entrance.Record", DeliveryRequest, bool, Routing.HERE, owner=Owner.DATACENTER,
    capability=Capability.CONNECTION_RECORD, is_routine=True, is_protected=False)
ENTRANCE_CONNECTIONS = Method("Entrance.Connections", ConnectionQuery, ConnectionReport, Routing.HERE,
    capability=Capability.CONNECTION_RECORD, is_synchronous=False)
STATUS_ALERTS = Method("Status.Alerts", AlertLedger, AlertLedger, Routing.HERE,
    access=Access.SERVERS, capability=Capability.ALERT_LEDGER, is_synchronous=False,
    is_rate_limited=False, needs_state=False, request_bytes_max=LARGE_REQUEST_BYTES_MAX)
FEDERATION_TEST_ALERTS = write("Federation.TestAlerts", AlertTestRequest, AlertTestReport,
    owner=Owner.DATACENTER, is_protected=False)
# Not a read, because only the leader replicates. A stale response would be wrong.
INTERNAL_REPLICATION_PROBLEMS = write("Internal.ReplicationProblems", o.DCSpecificRequest, dict[str, str],
    owner=Owner.DATACENTER, is_routine=True, is_protected=False)
FEDERATION_ROLES = Method("Federation.Roles", p.RolesRequest, p.RolesResponse, Routing.HERE,
    branch=BranchAccess("Learns the primary, the relays, and the confined and removed datacenters."))
FEDERATION_INSPECT = Method("Federation.Inspect", p.PromoteRequest, p.ServerFacts, Routing.HERE)
FEDERATION_PROMOTE = write("Federation.Promote", p.PromoteRequest, p.PromotionPlan, owner=Owner.DATACENTER)
# The handler enters the fence itself, after it has asked the other servers.
FEDERATION_REMOVE = write("Federation.Remove", RemovalRequest, Removal, Routing.PRIMARY,
    owner=Owner.PRIMARY, is_fenced=False)
FEDERATION_RELAYS = write("Federation.Relays", RelaysRequest, RelaysResponse, Routing.PRIMARY,
    owner=Owner.PRIMARY)
FEDERATION_CONFINE = write("Federation.Confine", ConfineRequest, Confinement, Routing.PRIMARY,
    owner=Owner.PRIMARY)
# Its endpoint routes it to the primary, or keeps it in a branch.
FEDERATION_ARRIVAL = Method("Federation.Arrival", ArrivalRequest, ArrivalReport,
    capability=Capability.SYNCHRONISATION, is_synchronous=False)
FEDERATION_OBSTACLES = Method("Federation.Obstacles", o.DCSpecificRequest, Obstacles)
FEDERATION_CATCH_UP = write("Federation.CatchUp", p.PromoteRequest, int, owner=Owner.DATACENTER,
    is_protected=False)
FEDERATION_PRIMARY = Method("Federation.Primary", o.DCSpecificRequest, p.PrimaryStatus)
FEDERATION_CONFLICTS = Method("Federation.Conflicts", o.DCSpecificRequest, list[p.Conflict])
FEDERATION_DISCARD_CONFLICTS = write("Federation.DiscardConflicts", o.DCSpecificRequest, bool,
    owner=Owner.DATACENTER)
# The handler enters the fence itself, because it asks the other servers and calls fenced methods.
FEDERATION_REPEAT_DELETIONS = write("Federation.RepeatDeletions", d.DeletionsRequest, bool, Routing.PRIMARY,
    owner=Owner.PRIMARY, is_fenced=False, access=Access.SERVERS)
FEDERATION_INHERITED_KEYS = Method("Federation.InheritedKeys", d.InheritedKeysRequest, list[str],
    Routing.PRIMARY, access=Access.SERVERS, is_synchronous=False)

REPLICATION_CHANGES = Method("Replication.Changes", UnitChangesRequest, ChangesResponse,
    access=Access.SERVERS, is_synchronous=False,
    branch=BranchAccess("Reads the changes of its view of config entries, intentions and ACLs.",
        subject=lambda request: request.site, request_bytes_max=256 << 10))
