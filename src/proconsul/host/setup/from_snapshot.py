"""`setup -from-snapshot`: makes this machine the first server of a datacenter that lost its state.

The snapshot, this machine's files and the survivors' copies of the membership record are merged before
anything is written. The server then starts with that state, so no empty cluster ever runs.

See docs/design/consensus.md.
"""

import asyncio
import time
from base64 import b64encode
from collections.abc import Sequence
from copy import replace
from functools import partial
from pathlib import Path
from typing import BinaryIO

from proconsul.config.merge import merge
from proconsul.config.node_id import resolve_node_id
from proconsul.config.sources import read_paths
from proconsul.domain.enrolment import syntax
from proconsul.domain.enrolment.agent_ca import AgentCaState
from proconsul.domain.enrolment.declarations import ServiceDeclaration, are_valid
from proconsul.domain.enrolment.machines import (
    MANAGEMENT,
    token_kinds,
)
from proconsul.domain.federation.generations import latest_lineage
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.recovery import GOSSIP_KEYS, RECOVERY, GossipKeys, Recovery
from proconsul.enrolment.predecessors import passed_on, remembered
from proconsul.enrolment.token_recovery import token_file
from proconsul.enrolment.validation import is_gossip_key
from proconsul.federation.membership import restore
from proconsul.federation.membership.protocol import Hello
from proconsul.gossip import keyring_file
from proconsul.host import system as host
from proconsul.host.credentials import Credentials, new_token
from proconsul.host.progress import Progress
from proconsul.host.setup import enrolment, server_identity
from proconsul.host.setup.rebuild_rules import RebuildFacts, check_rebuild, invitation_advice
from proconsul.host.setup.saved_state import SavedState
from proconsul.host.setup.server_identity import ServerIdentity
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.setup.survivors import (
    Search,
    Survivor,
    SurvivorRoute,
    distrust_branches,
    trusted_survivors,
)
from proconsul.host.texts import SECRETS_FILE, DatacenterSettings
from proconsul.host.unit_roles import units_of
from proconsul.mesh.ca.restore import recorded_commands
from proconsul.net.egress import DIRECT, Egress
from proconsul.pki.gossip_keys import new_gossip_key
from proconsul.rpc.policy import RECOVERY_WAIT_S
from proconsul.runtime import text_file
from proconsul.server.replication.fingerprint import federation_fingerprint
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import Address, host_port
from proconsul.util.command_errors import CommandError
from proconsul.util.listing import some_names
from proconsul.util.printable import plain_name, printable
from proconsul.wire.raft import RaftPeer, Suffrage


class Rebuild:
    """Rebuilds one server. Its methods raise `CommandError`, `ProconsulError` and `OSError`."""

    def __init__(
        self,
        spec: MachineSpec,
        archive: BinaryIO,
        *,
        config: AgentConfig,
        keeps_key: bool,
        report: Progress,
    ) -> None:
        """Reads the snapshot. `config` is the server's future configuration."""
        self._spec = spec
        self._config = config
        self._has_key = keeps_key
        self._report = report
        self._domain = spec.invitation.domain if spec.invitation else config.domain.rstrip(".")
        self._saved = SavedState(archive)
        if (owner := self._saved.datacenter()) not in ("", spec.datacenter):
            remedy = (
                f"use an invitation to {owner}" if spec.invitation else f"add -datacenter {owner}"
            )
            raise CommandError(f"The snapshot is of {owner}: {remedy}")

    def access_advice(self) -> str | None:
        """Returns what the operator must read before choosing, or None if there is nothing to choose.

        A primary has no present state to compare with, and all other datacenters copy what it restores.
        A secondary copies the primary's present state, apart from its own local access.
        """
        spec = self._spec
        record = self._saved.record
        others = sorted(self._saved.datacenters(record) - {spec.datacenter})
        is_primary = not spec.invitation and self._saved.primary(record) == spec.datacenter
        if spec.restores_access or (is_primary and not others):
            return None
        if not is_primary:
            if not (local := self._saved.local_access()):
                return None
            return (
                f"==> Only {spec.datacenter} had these, so they return even if they were deleted or"
                f" narrowed after the snapshot:\n    {printable(some_names(local))}"
            )
        members = [name for name in others if not record.roles.is_branch(name)]
        promotion = (
            f"==> If a full member has survived ({some_names(members)}), promote it instead, because it has"
            " the present ACLs,\n    intentions and config entries. Run `proconsul federation promote -force"
            " NAME` there, and repeat this command\n    with -join and an invitation from it.\n"
        )
        return (promotion if members else "") + (
            f"==> This snapshot is of the primary, and {some_names(others)} will copy it. Tokens,"
            " policies and intentions\n    that were deleted or narrowed after it will work again in all"
            " datacenters, and this server cannot tell which."
        )

    def prepare(self) -> Credentials:
        """Finds the server's identity, asks the survivors, and merges all into the state in memory."""
        spec = self._spec
        saved = self._saved
        line = self._spec.invitation
        enrolled = enrolment.redeem(spec, line, self._config.ports.serf_lan) if line else None
        identity = self.identity(enrolled)
        survivors = self._ask_survivors(identity)
        identity = identity.knowing(*(row.record for row in survivors if row.record))
        heard = {row.route.datacenter for row in survivors if row.record}
        # A full member that could not prove that was heard only in part.
        confined = {row.route.datacenter for row in survivors if row.is_branch}
        heard -= confined - identity.record.roles.branches
        try:
            check_rebuild(spec, self._facts(identity), survivors)
        except CommandError:
            if not (enrolled or self._has_key):
                # The survivors have listed a key that is now discarded.
                routes = [row.route for row in survivors]
                asyncio.run(self._search(identity).ask(routes, identity.withdrawal()))
            raise
        identity = identity.without_predecessors()
        record = identity.record
        keys = self._gossip_keys(survivors, enrolled)
        # An invitation brings the primary's copy.
        awaited = set() if enrolled else saved.datacenters(record) - heard - {spec.datacenter}
        if record.roles.is_branch(spec.datacenter):
            awaited -= record.roles.branches
        self._amend(record, keys, sorted(awaited))
        self._warn_of_new_address(record)
        return self._credentials(identity, keys, enrolled)

    def _write_state(self, record: Membership) -> None:
        address = host_port(self._config.addresses.rpc_advertise)
        server = RaftPeer(Suffrage.VOTER, resolve_node_id(self._config), address)
        self._saved.install(self._spec.data, server, latest_lineage(record, self._spec.datacenter))

    def _credentials(
        self, identity: ServerIdentity, keys: GossipKeys, enrolled: Credentials | None
    ) -> Credentials:
        name = self._spec.datacenter
        saved = self._saved
        primary = saved.primary(identity.record)
        fields = {
            "primary datacenter": syntax.is_datacenter(primary),
            "gossip key": all(map(is_gossip_key, keys.keys)),
        }
        syntax.require_valid("the state from the snapshot and the surviving servers", fields)
        gateways = tuple(map(host_port, self._gateways_to(primary, identity.record)))
        datacenter = DatacenterSettings(
            name, primary, primary_gateways=gateways, domain=self._domain
        )
        if enrolled:
            datacenter = replace(enrolled.datacenter, retry_join=(), bootstrap_expect=0)
        credentials = Credentials(
            datacenter=datacenter,
            is_first_server=False,
            gossip_keys=keys.keys,
            tokens=enrolled.tokens if enrolled else self._tokens(),
            write_certificate=identity.write,
            management_token=saved.management_token()
            if name == primary or self._spec.is_forced
            else "",
            write_state=partial(self._write_state, identity.record),
            inherited=enrolled.inherited if enrolled else self._inherited(identity.record),
        )
        if identity.record.roles.is_branch(name):
            return credentials.with_administrator(
                self._own_secrets().get(MANAGEMENT) or new_token()
            )
        return credentials

    def _inherited(self, record: Membership) -> tuple[ServiceDeclaration, ...]:
        """Returns the services of the lost server, for `setup` to show. A snapshot is not trusted either.

        The operator has chosen the snapshot, but not the later declarations that the survivors have.
        """
        place = self._spec.datacenter, self._spec.machine.name
        latest = remembered(record, *place)
        present = {row.id for row in latest}
        saved = (row for row in remembered(self._saved.record, *place) if row.id in present)
        services = passed_on(saved, latest)
        return services if are_valid(services) else ()

    def _own_secrets(self) -> dict[str, str]:
        """Returns the secrets that were issued to this machine's key, if it keeps that."""
        if not self._has_key:
            return {}
        with host.as_owner(self._spec.directory):
            return token_file.read(self._spec.data).secrets

    def identity(self, enrolled: Credentials | None) -> ServerIdentity:
        """Returns the key and the certificate of the server. It contacts nobody, and changes nothing."""
        spec = self._spec
        saved = self._saved
        if enrolled:
            return self._with_snapshot(ServerIdentity.written_by(enrolled.write_certificate))
        if self._has_key:
            with host.as_owner(spec.directory):
                own = ServerIdentity.read(spec.data)
            return server_identity.continued(self._with_snapshot(own), spec, saved, self._domain)
        if (signer := saved.ca.signer(saved.record.trust.signing_root)) is None:
            raise CommandError(
                f"The snapshot has no key of the agents' CA. {invitation_advice(spec)}"
            )
        return server_identity.enrolled_by(signer, spec, saved.record, self._domain)

    def _with_snapshot(self, identity: ServerIdentity) -> ServerIdentity:
        if not identity.is_related(self._saved):
            raise CommandError(
                "The snapshot is of another federation than this machine's certificate or invitation."
                f" Choose another snapshot, or move {self._spec.data} away and leave -join out"
            )
        return identity.knowing(self._saved.record)

    def _search(self, identity: ServerIdentity) -> Search:
        spec = self._spec
        record = identity.record
        known = federation_fingerprint(self._saved.store)
        federation = RolesResponse(
            self._saved.primary(record), record.roles, known.cluster_id, known.acls_created_ns
        )
        rows = (identity.row,) if identity.row else ()
        hello = Hello(
            datacenter=spec.datacenter,
            node=spec.machine.name,
            federation=federation,
            machines=rows,
            digest="",
            endorsements=record.latest_endorsements(),
        )
        return Search(identity.tls(), hello, self._domain, self._egress(record))

    def _egress(self, record: Membership) -> Egress:
        """An HTTP proxy leads to all but our own servers and gateways."""
        spec = self._spec
        if (proxy := spec.proxy) is None:
            return DIRECT
        own = {*self._own_servers(), *self._saved.gateways(record, spec.datacenter, wan=False)}
        return Egress(lambda: proxy, own.__contains__)

    def _own_servers(self) -> list[Address]:
        line = self._spec.invitation
        return [*self._saved.servers(), *(line.servers if line else ())]

    def _ask_survivors(self, identity: ServerIdentity) -> list[Survivor]:
        spec = self._spec
        record = identity.record
        search = self._search(identity)
        found = asyncio.run(search.ask(self._routes(record), Membership()))
        reached = {spec.datacenter, *(row.route.datacenter for row in found)}
        # No route to these can work before a gateway of ours runs, and they have dialled it.
        expected = record.roles.outbound_only if self._is_relay(record) else frozenset()
        for route, reason in sorted(search.failures.items()):
            if route.datacenter not in reached | expected:
                self._report(f"==> Did not reach {route.describe()}: {reason}")
        found = distrust_branches(found, record, spec.datacenter)
        refusing = {row.route.datacenter for row in found if row.is_branch and not row.record}
        if refusing and not record.roles.is_branch(spec.datacenter):
            self._report(
                f"==> Warning: these branches do not accept this server: {', '.join(sorted(refusing))}."
                " If the CA was rotated or a server was revoked since the snapshot, use a later one, or"
                " remove them and invite them again"
            )
        return trusted_survivors(found, record)

    def _routes(self, record: Membership) -> set[SurvivorRoute]:
        """A gateway that has kept running still routes, although its datacenter has no servers."""
        spec = self._spec
        saved = self._saved
        routes = {SurvivorRoute(spec.datacenter, address) for address in self._own_servers()}
        nearby = (*saved.gateways(record, spec.datacenter, wan=False), *spec.via)
        for name in saved.datacenters(record).union(spec.via_datacenters):
            gateways = (*nearby, *self._gateways_to(name, record))
            routes.update(SurvivorRoute(name, address) for address in gateways)
        return routes

    def _gateways_to(self, datacenter: str, record: Membership) -> list[Address]:
        """Returns its gateways and those of relays. A spoke of the snapshot's time may have links now."""
        hops = record.roles.topology.next_hops(self._spec.datacenter, datacenter)
        names = [
            name
            for name in dict.fromkeys((datacenter, *hops))
            if name not in record.roles.outbound_only
        ]
        found = (at for name in names for at in self._saved.gateways(record, name, wan=True))
        return list(filter(syntax.is_address, found))

    def _facts(self, identity: ServerIdentity) -> RebuildFacts:
        return RebuildFacts(
            primary=self._saved.primary(identity.record),
            datacenters=self._saved.datacenters(identity.record),
            removed=identity.record.roles.removed,
            keeps_key=self._has_key,
            certificate_fault=identity.validity.fault(time.time()),
        )

    def _gossip_keys(
        self, survivors: Sequence[Survivor], enrolled: Credentials | None
    ) -> GossipKeys:
        """Prefers the keys that others use now, then this machine's, and then those of the snapshot."""
        if offered := [row.keys for row in survivors if row.record and row.keys.keys]:
            best = max(offered, key=lambda keys: (keys.is_current, keys.since_ns))
            return GossipKeys(best.keys, best.since_ns if best.is_current else 0)
        stored = self._saved.store.metadata.get(GOSSIP_KEYS).value or GossipKeys()
        if keys := tuple(enrolled.gossip_keys) if enrolled else self._own_gossip_keys():
            return GossipKeys(keys, stored.since_ns)
        if not stored.keys:
            self._report(
                "==> The snapshot has no gossip key, so there is a new one. If this server has a new address,"
                " put that into retry_join of the surviving agents, and restart them"
            )
        return GossipKeys(stored.keys or (new_gossip_key(),), stored.since_ns)

    def _own_gossip_keys(self) -> tuple[str, ...]:
        if not (path := self._spec.data / keyring_file.LAN_FILE).exists():
            return ()
        with host.as_owner(self._spec.directory):
            keyring = keyring_file.load(path, None, "LAN")
        return tuple(b64encode(key).decode() for key in keyring.keys) if keyring else ()

    def _tokens(self) -> dict[str, str]:
        """The same key keeps its tokens. The primary creates all missing ones when the agent starts."""
        config = self._spec.config
        kinds = token_kinds(self._spec.roles)
        kept: dict[str, str] = {}
        if self._has_key and (config / SECRETS_FILE).exists():
            secrets = merge(read_paths([str(config / SECRETS_FILE)], "", []))
            of_agent = set(kinds).difference(role.name for role in units_of(self._spec.roles))
            kept = {kind: secrets.get(f"acl.tokens.{kind}") for kind in of_agent}
        for role in units_of(self._spec.roles):
            if self._has_key and (file := Path(config, role.token_file)).exists():
                kept[role.name] = text_file.read(file).strip()
        kept |= self._own_secrets()
        return {kind: kept.get(kind) or new_token() for kind in kinds}

    def _amend(self, record: Membership, keys: GossipKeys, awaited: Sequence[str]) -> None:
        saved = self._saved
        own = self._spec.machine
        agents = {row.node: row.address for row in saved.agents() if row.address != own.address}
        rows = {
            GOSSIP_KEYS.key(): GOSSIP_KEYS.encode(keys),
            RECOVERY.key(): RECOVERY.encode(Recovery(tuple(awaited), agents, time.time_ns())),
        }
        ca = AgentCaState(record.trust.pruned(), saved.ca.signers)
        fingerprint = federation_fingerprint(saved.store)
        saved.apply(recorded_commands(record.mesh, saved.store))
        saved.apply(restore.merging_commands(record, ca, fingerprint, saved.store))
        saved.apply(restore.metadata_commands(rows, saved.store))
        if awaited:
            self._report(
                f"==> After its start, the server waits up to {RECOVERY_WAIT_S:g} s for news from"
                f" {some_names(awaited)}"
                + (
                    ""
                    if self._spec.wan_address
                    else f": start a gateway of {self._spec.datacenter} now"
                )
            )

    def _is_relay(self, record: Membership) -> bool:
        return self._spec.datacenter in record.roles.topology.relays

    def _warn_of_new_address(self, record: Membership) -> None:
        """Outbound-only sites cannot be told of a new address, unless they have another relay."""
        spec = self._spec
        former = self._saved.gateways(record, spec.datacenter, wan=True)
        sites = sorted(record.roles.outbound_only)
        is_only_relay = record.roles.topology.relays == (spec.datacenter,)
        if (
            sites
            and is_only_relay
            and former
            and spec.wan_address
            and spec.wan_address not in former
        ):
            self._report(
                f"==> Warning: {some_names(sites)} can only dial"
                f" {' or '.join(plain_name(host_port(address)) for address in former)}. If no gateway is"
                f' there any more, put `primary_gateways = ["{host_port(spec.wan_address)}"]` into'
                " local.hcl on their servers, and run `systemctl reload proconsul` there"
            )
