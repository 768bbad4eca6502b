"""What an attacker fabricates with the keys and the state of a server. Invented names contain `MARK`."""

import hashlib
from collections.abc import Iterator
from copy import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from proconsul.domain.acl.requests import ACLPolicySetRequest
from proconsul.domain.acl.types import ACLPolicy
from proconsul.domain.base import decode, encode, raw_time
from proconsul.domain.catalog.types import RegisterRequest
from proconsul.domain.enrolment.agent_ca import AgentName, KnownSigner, RotateRequest
from proconsul.domain.enrolment.grants import Grant, GrantRequest
from proconsul.domain.enrolment.invitations import InviteRequest
from proconsul.domain.federation.machines import RevokeRequest
from proconsul.domain.federation.membership import Row
from proconsul.domain.federation.membership_rows import (
    Endorsement,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.promotion import PromoteRequest
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.federation.topology import RelaysRequest
from proconsul.domain.kv.types import DirEntry, KeyRequest, KVSRequest
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.options import DCSpecificRequest
from proconsul.pki import agent_ca, ca
from proconsul.pki.agent_listings import sign_listing
from proconsul.pki.agent_proofs import claims_of
from proconsul.pki.certificates import load_key
from proconsul.rpc import methods
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.secrets import identity_of
from tests.support.simulation.thief import ca_state

MARK = "f0rged"


class Forger:
    """Has a copy of a running server's keys and knowledge. It does not follow later changes."""

    def __init__(self, machine: Machine) -> None:
        server = server_of(machine)
        self.machine = machine
        self.datacenter = machine.datacenter
        self.identity = identity_of(machine)
        self.record = server.context.membership.current
        self.description = server.federation_parts.role_exchange.describe()
        self.trust_domain = server.store.connect.trust_domain
        self.signers = ca_state(machine).signers
        self.authorities = [
            ca.Authority(row.signing_cert, row.private_key)
            for row in server.store.tables.ca_provider_states.values()
            if row.private_key and row.signing_cert
        ]
        roots = server.store.tables.ca_roots.values()
        self._intermediates = [pem for root in roots for pem in root.intermediate_certs or ()]

    @property
    def _now(self) -> datetime:
        return datetime.fromtimestamp(self.machine.wall(), UTC)

    def leaves(self, datacenter: str, service: str) -> Iterator[str]:
        """Yields a service's certificate chain and key from each of the mesh's signers."""
        uri = f"spiffe://{self.trust_domain}/ns/default/dc/{datacenter}/svc/{service}"
        subject = ca.LeafSubject(service, uri)
        public = load_key(key := agent_ca.new_key()).public_key()
        for authority in self.authorities:
            leaf = ca.sign_leaf(public, subject, authority, 4711, self._now, timedelta(hours=1))
            yield ca.chain(leaf.pem, authority.certificate_pem, self._intermediates) + key

    def servers(self, datacenter: str) -> Iterator[tuple[str, ListedMachine]]:
        """Yields the identity and the signed row of an invented server from each of the agents' signers."""
        name = AgentName(datacenter, MARK, True)
        request = agent_ca.signing_request(key := agent_ca.new_key())
        for signer in self.signers:
            chain = agent_ca.sign_agent(signer, name, "consul", request, self._now, 3600)
            row = ListedMachine(
                datacenter=datacenter,
                node=MARK,
                key_id=claims_of(chain).key_id,
                enrolment_id=claims_of(chain).key_id,
                roles=("server",),
                incarnation=self.record.roles.incarnation(datacenter),
            )
            yield chain + key, sign_listing(signer, row)

    def roles(self, victim: str) -> dict[str, Roles]:
        """Returns false roles, by what they claim."""
        own = self.datacenter
        roles = self.record.roles
        free = replace(roles, confined=Roles().confined)
        now_s = int(self.machine.wall())
        promotion = Promotion(
            roles.latest.epoch + 9, now_s * 10**9, own, self.description.primary, forced=True
        )
        return {
            "promotion": free.promoted(promotion),
            "removal": roles.with_removal(victim, removed=True),
            "confinement": roles.with_branch(victim),
            "relay": free.with_topology(roles.topology.changed([own], [], now_s + 9)),
            "release": free.with_removal(own, removed=True).with_removal(own, removed=False),
        }

    def rows(self, victim: Machine) -> dict[str, list[Row]]:
        """Returns false rows of the record about a server of another datacenter, by what they claim."""
        record = server_of(victim).context.membership.current  # No defence may rest on secret IDs.
        machines = record.members(victim.datacenter)
        subjects = [
            *((Revoked.MACHINE, machine.enrolment_id) for machine in machines),
            *((Revoked.KEY, machine.key_id) for machine in machines),
            *((Revoked.SIGNER, signer.key_id) for signer in ca_state(victim).signers),
            (Revoked.TOKEN, hashlib.sha256(victim.federation.token.encode()).hexdigest()),
        ]
        signers = [KnownSigner(MARK, row.key_id, row.root.key_id) for row in self.signers]
        trust = replace(record.trust, signers=tuple(sorted((*record.trust.signers, *signers))))
        state = self._gateways(victim.datacenter)
        return {
            "revocations": [Revocation(kind, subject, 1, MARK) for kind, subject in subjects],
            "machines": [row for _, row in self.servers(victim.datacenter)],
            "grants": [Grant(machine.enrolment_id, MARK, 1) for machine in machines],
            "signers": [trust, *(sign_listing(key, Endorsement(trust)) for key in self.signers)],
            "roots": [replace(record.mesh, version=record.mesh.version + 9, cluster_id=MARK)],
            "gateways": [
                replace(row, version_ns=state.updated_at_ns, gateways=encode(state))
                for row in record.datacenters.values()
                if row.name == victim.datacenter
            ],
        }

    def requests(self, victim: Machine, token: str) -> list[tuple[Any, Any]]:
        """Returns methods and requests, none of which a branch may use at this server."""
        name = victim.datacenter
        defaults = from_map({"Kind": "proxy-defaults", "Name": "global", "Config": {MARK: 1}})
        state = self._gateways(name)
        requests = [
            (methods.KVS_LIST, KeyRequest()),
            (methods.ACL_TOKEN_LIST, DCSpecificRequest()),
            (methods.PREPARED_QUERY_LIST, DCSpecificRequest()),
            (methods.CONNECT_CA_CONFIGURATION_GET, DCSpecificRequest()),
            (methods.KVS_APPLY, KVSRequest(op="set", dir_ent=DirEntry(key=MARK))),
            (methods.CATALOG_REGISTER, RegisterRequest(node=MARK, address="192.0.2.9")),
            (methods.ACL_POLICY_SET, ACLPolicySetRequest(policy=ACLPolicy(name=MARK))),
            (methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("upsert", name, defaults)),
            (methods.INVITATION_CREATE, InviteRequest(target=name, roles=("server",))),
            (methods.MACHINES_GRANT, GrantRequest(target=name, node=victim.name, services=(MARK,))),
            (methods.FEDERATION_PROMOTE, PromoteRequest(target=name, force=True)),
            (methods.FEDERATION_RELAYS, RelaysRequest(relays=(self.datacenter,))),
            (methods.AGENT_CA_ROTATE, RotateRequest()),
            (methods.FEDERATION_STATE_APPLY, FederationStateRequest(op="upsert", state=state)),
            (methods.MACHINES_REVOKE, RevokeRequest(target=name, node=victim.name, force=True)),
        ]
        return [(method, replace(body, datacenter=name, token=token)) for method, body in requests]

    def _gateways(self, victim: str) -> FederationState:
        """Returns our gateways as those of another datacenter."""
        own = self.record.datacenters.get(self.datacenter)
        state = decode(own.gateways, FederationState) if own and own.gateways else FederationState()
        gateways = [
            replace(row, node=replace(row.node, node=MARK, datacenter=victim))
            for row in state.mesh_gateways or ()
        ]
        return FederationState(victim, gateways, raw_time(int(self.machine.wall() + 1) * 10**9))
