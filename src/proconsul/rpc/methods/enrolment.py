"""The RPCs for invitations, machines, the agents' CA, `auto_config` and `auto_encrypt`."""

from proconsul.domain import options as o
from proconsul.domain.diagnosis.held_certificates import Census
from proconsul.domain.enrolment import agent_ca as ac
from proconsul.domain.enrolment import devices as de
from proconsul.domain.enrolment import invitations as inv
from proconsul.domain.enrolment import machines as en
from proconsul.domain.enrolment import token_claims as tc
from proconsul.domain.enrolment.auto_config import AutoConfigRequest, ClientSettings
from proconsul.domain.enrolment.declarations import DeclareRequest
from proconsul.domain.enrolment.device_reports import DeviceReport, DeviceReportQuery
from proconsul.domain.enrolment.grants import GrantRequest
from proconsul.domain.enrolment.initial_config import InitialRequest, InitialResponse
from proconsul.domain.enrolment.retirement import RetirementResult, RetireRequest
from proconsul.domain.federation import machines as ma
from proconsul.domain.federation.recovery import GossipKeys
from proconsul.domain.mesh.ca import types as ca
from proconsul.rpc import urgency
from proconsul.rpc.table import Access, BranchAccess, Empty, Method, Owner, Routing, write

# fmt: off
INTERNAL_CERTIFICATES = Method("Internal.Certificates", o.DCSpecificRequest, Census, Routing.DATACENTER,
    is_synchronous=False)

# Consul forwards it over an insecure connection. Here the server itself asks the leader to sign.
AUTO_CONFIG_ENROL = write("AutoConfig.Enrol", AutoConfigRequest, ClientSettings, owner=Owner.DATACENTER,
    is_protected=False)
AUTO_CONFIG_REQUEST = write("AutoConfig.Request", AutoConfigRequest, ClientSettings, Routing.HERE,
    owner=Owner.DATACENTER, access=Access.INSECURE, is_protected=False)
AUTO_CONFIG_INITIAL = write("AutoConfig.InitialConfiguration", InitialRequest, InitialResponse, Routing.HERE,
    owner=Owner.DATACENTER, access=Access.INSECURE, is_protected=False)

AUTO_ENCRYPT_SIGN = write("AutoEncrypt.Sign", ca.CASignRequest, ca.SignedResponse, Routing.HERE,
    owner=Owner.DATACENTER, access=Access.INSECURE, is_protected=False)

ENROLMENT_ROOTS = Method("Enrolment.Roots", Empty, str, Routing.HERE, access=Access.ENROLMENT)
# It is a write so that it is audited.
ENROLMENT_GOSSIP_KEYS = write("Enrolment.GossipKeys", Empty, GossipKeys, Routing.HERE, owner=Owner.DATACENTER,
    is_protected=False, needs_listing=True, accepts_old_record=True)
ENROLMENT_SITE = Method("Enrolment.Site", en.SiteRequest, en.Site)

# `enrolment.issuer` routes invitations, grants and claims: to the primary, or within a branch.
# They await no recovery, because a lost gateway has to be replaced first.
INVITATION_CREATE = write("Invitation.Create", inv.InviteRequest, inv.InviteResponse,
    owner=Owner.PRIMARY,
    is_urgent=urgency.invites_own_gateway, awaits_recovery=False)
INVITATION_LIST = Method("Invitation.List", o.DCSpecificRequest, inv.InvitationList)
INVITATION_REDEEM = write("Invitation.Redeem", inv.RedeemRequest, en.Enrolment,
    owner=Owner.PRIMARY, access=Access.ENROLMENT,
    branch=BranchAccess("Enrols a machine with an invitation that was made for the branch.", is_public=True),
    is_urgent=urgency.enrols_gateway, awaits_recovery=False)
INVITATION_REVOKE = write("Invitation.Revoke", inv.RevokeInvitationRequest, bool,
    owner=Owner.PRIMARY, awaits_recovery=False)

MACHINES_LIST = Method("Machines.List", o.DCSpecificRequest, ma.MachineList, is_synchronous=False)
MACHINES_CONTACTS = Method("Machines.Contacts", o.DCSpecificRequest, ma.MachineContacts, is_synchronous=False)
MACHINES_GRANT = write("Machines.Grant", GrantRequest, list[str], owner=Owner.PRIMARY)
MACHINES_DEVICES = Method("Machines.Devices", de.AssignmentQuery, de.DeviceAssignment)
MACHINES_DEVICE_REPORT = Method("Machines.DeviceReport", DeviceReportQuery, DeviceReport,
    is_synchronous=False)
MACHINES_DECLARE = write("Machines.Declare", DeclareRequest, int, owner=Owner.DATACENTER)
MACHINES_REVOKE = write("Machines.Revoke", ma.RevokeRequest, ma.RevocationReport, owner=Owner.DATACENTER)
MACHINES_RETIRE = write("Machines.Retire", RetireRequest, RetirementResult, owner=Owner.DATACENTER,
    access=Access.INSECURE)
MACHINES_WITHDRAW = write("Machines.Withdraw", ma.RevokeRequest, str, owner=Owner.DATACENTER,
    is_protected=False)
MACHINES_MISSING_TOKENS = Method("Machines.MissingTokens", tc.TokenWatch, tc.MissingTokens)
MACHINES_CLAIM_TOKENS = write("Machines.ClaimTokens", tc.TokenClaim, tc.ClaimResult,
    owner=Owner.PRIMARY,
    is_urgent=urgency.always, awaits_recovery=False)
MACHINES_RETURN_TOKENS = write("Machines.ReturnTokens", tc.LostTokens, bool, Routing.PRIMARY,
    owner=Owner.PRIMARY,
    is_urgent=urgency.always, awaits_recovery=False)

AGENT_CA_TRUST = Method("AgentCA.Trust", o.DCSpecificRequest, ac.TrustResponse)
AGENT_CA_SERVERS = Method("AgentCA.Servers", Empty, dict[str, str], Routing.HERE, access=Access.INSECURE)
AGENT_CA_PROGRESS = Method("AgentCA.Progress", o.DCSpecificRequest, ac.Progress)
AGENT_CA_STATUS = Method("AgentCA.Status", o.DCSpecificRequest, ac.RotationStatus, Routing.PRIMARY)
AGENT_CA_RENEW = write("AgentCA.Renew", ac.SignedRequest, ac.TrustResponse,
    owner=Owner.DATACENTER, access=Access.INSECURE, is_protected=False)
AGENT_CA_READMIT = write("AgentCA.Readmit", ac.SignedRequest, ac.Readmission, Routing.HERE,
    owner=Owner.DATACENTER, access=Access.ENROLMENT, is_protected=False)
AGENT_CA_ROTATE = write("AgentCA.Rotate", ac.RotateRequest, bool, Routing.PRIMARY, owner=Owner.PRIMARY)
AGENT_CA_SIGN_INTERMEDIATE = write("AgentCA.SignIntermediate",
    ac.SignedRequest, ac.TrustResponse, owner=Owner.DATACENTER,
    branch=BranchAccess("Gets a signer that can certify only the names of its own agents."),
    is_protected=False)
