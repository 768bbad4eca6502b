"""`Status.Inspect`: what this server believes about the federation, and the faults that only it can see.

Only servers may ask. They need no token, because the diagnosis has to work while tokens do not.
"""

import hashlib
from collections.abc import Callable, Iterator, Mapping

from proconsul.cluster.server_members import servers_of
from proconsul.domain.diagnosis.causes import health, storage
from proconsul.domain.diagnosis.causes.machine import SERVICE_NOT_RESTORED
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.replication_errors import out_of_sync
from proconsul.domain.federation.membership_indexes import by_datacenter
from proconsul.domain.federation.row_maps import lookup
from proconsul.domain.federation.states import addresses, usable
from proconsul.domain.mesh.config_entries.exported_services import EXPORTED_SERVICES, EXPORTS_NAME
from proconsul.domain.operator.standing import StandingReport
from proconsul.federation.primary.following import by_reason, problems
from proconsul.federation.status.faults import GatewayGroup
from proconsul.federation.status.health import standing as standing_findings
from proconsul.federation.status.health.configuration import (
    garbled_rules,
    open_auth_methods,
    open_settings,
    single_gateway,
    unknown_sources,
)
from proconsul.federation.status.health.outdated import outdated_agents
from proconsul.federation.status.health.roll_call import roll_call
from proconsul.federation.status.health.signer import signer_faults
from proconsul.federation.status.health.templates import nomad_without_mesh
from proconsul.federation.status.reports import Beliefs, Inspection, TrustedKeys, health_row
from proconsul.federation.transport.locator import GatewayLocator
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.edge.inspection.endpoints import edge_warnings
from proconsul.pki.certificates import facts_of
from proconsul.runtime.scope import gather_in_order
from proconsul.runtime.single_flight import SingleFlight
from proconsul.server.context import ServerContext
from proconsul.server.health.stall import DISK_FULL, QUARANTINED
from proconsul.server.network import ServerNetwork
from proconsul.server.operator.census import AGENTS_PER_S
from proconsul.server.replication.fingerprint import federation_fingerprint
from proconsul.server.replication.replicator import Replicator
from proconsul.server.sites.branch_obstacles import local_obstacles
from proconsul.server.standing.keeper import Standing
from proconsul.util.address import host_port

QUIET_FRESH_S = 10.0
"""The matrix is made every second, and accepts a roll call of this age."""


class Inspector:
    """`locator` is None without mesh gateways."""

    def __init__(
        self,
        context: ServerContext,
        network: ServerNetwork,
        locator: GatewayLocator | None,
        replicators: Callable[[], Mapping[str, Replicator]],
        findings: Callable[[], list[Finding]],
        standing: Standing,
    ) -> None:
        self._standing = standing
        self._context = context
        self._network = network
        self._locator = locator
        self._replicators = replicators
        self._findings = findings
        self._authority = CertificateAuthority(context)
        self._roll_call = SingleFlight.of_task(
            "roll-call", lambda: roll_call(context, network.gossip.lan), context.spawn, 0.0
        )

    async def inspect(self, *, is_quiet: bool) -> Inspection:
        """The leader also checks its datacenter's CAs, machines and replication. Raises `ProconsulError`."""
        context = self._context
        found = list(self._stall())
        found += self._integrity()
        found += self._branch_obstacles()
        found += open_settings(context)
        found += outdated_agents(context.datacenter, self._network.gossip.lan.members())
        if is_leader := context.is_leader:
            machines, replication, signer = await gather_in_order(
                self._machines(is_quiet), self._replication(is_quiet), signer_faults(context)
            )
            found += (*self._authorities(), *signer, *replication, *machines)
            found += self._missing_services()
            found += open_auth_methods(context)
            found += await garbled_rules(context, with_tokens=not is_quiet)
            found += self._findings()
            gateways = context.store.catalog.mesh_gateways().value
            found += GatewayGroup(context.datacenter, gateways).maintenance
            if not is_quiet:  # the console has a screen for these
                found += await edge_warnings(context)
        exports = context.store.config_entries.get(EXPORTED_SERVICES, EXPORTS_NAME).value
        has_peers = bool(context.store.peerings.all().value or exports)
        own = await self._standing.report()
        if is_leader and not is_quiet:
            found += unknown_sources(context, self._network.router.datacenters())
            found += single_gateway(context, len(own.servers))
            found += await nomad_without_mesh(context)
        found += standing_findings.faults(context.datacenter, own, self._standing)
        found += (*await standing_findings.warnings(context), *self._copies())
        return Inspection(
            beliefs=self.beliefs(),
            is_leader=is_leader,
            findings=tuple(health_row(row) for row in found if row.severity.is_fault),
            has_peers=has_peers,
            warnings=tuple(health_row(row) for row in found if not row.severity.is_fault),
            lineage=own.lineage if own.last_index else None,
            left_behind=self._left_behind(own) if is_leader else (),
        )

    def _left_behind(self, own: StandingReport) -> tuple[str, ...]:
        """Returns the servers that are not in Raft, and may still have the data from before a recovery."""
        context = self._context
        if not (recovered_ms := self._standing.lineage.generation):
            return ()
        listed = context.membership.current.members(context.datacenter)
        names = {
            row.node for row in listed if row.is_server and row.enrolled_s * 1000 <= recovered_ms
        }
        ids = {row.id for row in own.servers}
        members = [server for _, server in servers_of(self._network.gossip.lan.members())]
        names.update(server.node for server in members)
        return tuple(sorted(names - {server.node for server in members if server.id in ids}))

    def beliefs(self) -> Beliefs:
        """Returns what this server would act on."""
        context = self._context
        wan = self._network.gossip.wan
        record = context.membership.refresh()
        identity = context.config.identity
        keys = wan.keyring.fingerprints if wan and wan.keyring else ()
        revoked = sorted({*record.revocations, *record.tombstones, *record.roles.removed})
        return Beliefs(
            datacenter=identity.datacenter,
            node=identity.node_name,
            primary=identity.primary_datacenter,
            epoch=record.roles.latest.epoch,
            cluster_id=federation_fingerprint(context.store).cluster_id,
            gateways=self._gateways(),
            roots=dict(self._roots()),
            gossip_keys=TrustedKeys(keys[0], keys) if keys else None,
            revocations=hashlib.sha256("\n".join(revoked).encode()).hexdigest(),
            relays=record.roles.topology.relays,
            spokes=record.roles.topology.spokes,
        )

    def _gateways(self) -> dict[str, tuple[str, ...]]:
        if (locator := self._locator) is None:
            return {}
        context = self._context
        names = {state.datacenter for state in context.store.federation.all().value}
        found = {name: tuple(map(str, locator.last_registered(name))) for name in sorted(names)}
        own = addresses(usable(context.store.catalog.mesh_gateways().value), wan=True)
        found[context.datacenter] = tuple(map(host_port, own))
        # Nobody dials the address of an outbound-only datacenter, so it cannot be outdated.
        return found | dict.fromkeys(context.membership.roles.outbound_only, ())

    def _roots(self) -> Iterator[tuple[str, TrustedKeys]]:
        roots = self._context.store.connect.roots().value
        signer = self._authority.signer()
        if signer and (root := signer.root_in(roots)):
            yield "the mesh", TrustedKeys(root.id, tuple(row.id for row in roots))
        if (trust := self._context.membership.current.trust).roots:
            yield (
                "agents",
                TrustedKeys(trust.signing_root.key_id, tuple(row.key_id for row in trust.roots)),
            )

    def _stall(self) -> Iterator[Finding]:
        context = self._context
        node = self._context.config.identity.node_name
        if (reason := context.stall.reason) and reason != QUARANTINED:
            free_disk = storage.DISK_LOW.remedy_for(datacenter=context.datacenter, node=node)
            yield storage.STALLED.found(
                f"the server {node} has been stalled for {context.stall.duration_s:.0f} s: {reason}",
                datacenter=context.datacenter,
                node=node,
                remedy=free_disk if reason == DISK_FULL else None,
            )

    def _integrity(self) -> Iterator[Finding]:
        for message in self._context.integrity.messages():
            yield storage.STATE_DIFFERS.found(message)

    def _branch_obstacles(self) -> Iterator[Finding]:
        context = self._context
        if context.membership.roles.branches:
            for reason in local_obstacles(context, self._network.gossip).to_any_branch:
                yield health.BRANCH_OBSTACLE.found(reason, datacenter=context.datacenter)

    def _missing_services(self) -> Iterator[Finding]:
        """Names no service, because the reader may lack the permission to see it."""
        record = self._context.membership.current
        for row in lookup(record.declarations, by_datacenter, self._context.datacenter):
            machine = record.machines.get(row.id)
            if row.missing and machine and record.is_active(machine):
                yield SERVICE_NOT_RESTORED.found(
                    f"{row.node} in {row.datacenter} lacks {len(row.missing)} of its predecessor's services",
                    datacenter=row.datacenter,
                    node=row.node,
                )

    def _copies(self) -> Iterator[Finding]:
        for copy, original, _ in self._network.witness.fenced():
            yield health.MACHINE_COPY.found(
                f"a copy of the machine {original.node!r} started at {str(copy.address)!r}, and was"
                f" fenced. The original runs at {str(original.address)!r}",
            )

    def _authorities(self) -> Iterator[Finding]:
        context = self._context
        signer = self._authority.signer()
        root = context.store.connect.active_root().value
        name = context.datacenter
        pems = {
            "root": root.root_cert if root else "",
            "intermediate": signer.intermediate_cert if signer else "",
        }
        for kind, pem in pems.items():
            if pem and (fault := facts_of(pem).validity.fault(context.unix_ns() / 1e9)):
                yield health.AUTHORITY_INVALID.found(
                    f"the mesh's {kind} in {name} {fault}, so calls of its services fail",
                    datacenter=name,
                    values={"owner": name if context.is_branch else context.primary.datacenter},
                )

    async def _machines(self, is_quiet: bool) -> list[Finding]:
        if not self._context.config.agent_ca.enabled:
            return []
        pause_s = self._network.gossip.lan.member_count() / AGENTS_PER_S
        self._roll_call.fresh_s = max(pause_s, QUIET_FRESH_S) if is_quiet else pause_s
        return await self._roll_call

    async def _replication(self, is_quiet: bool) -> list[Finding]:
        if is_quiet:  # the matrix has rows of its own for this
            return []
        name = self._context.datacenter
        found = await problems(self._context, self._replicators())
        return [out_of_sync(kinds, name, reason) for reason, kinds in by_reason(found).items()]
