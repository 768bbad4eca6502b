"""Stores and removes the data of a peer (`peerstream/replication.go`). Loads protobuf.

No exporter repeats a resource after a NACK. So the valid part of a resource is stored even if the rest is
refused. Otherwise one invalid instance would block all updates of its service.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from copy import replace
from ipaddress import ip_address

from msgspec import UNSET

from proconsul.compat.servers import ServerSet
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.domain.peering import resources as r
from proconsul.domain.peering import types as p
from proconsul.domain.peering.service_names import claimed_domain
from proconsul.domain.peering.trust import claim_problem
from proconsul.domain.requirements import requirements
from proconsul.mesh.virtual_ips import allocation
from proconsul.peering import import_checks as checks
from proconsul.peering.import_checks import require, shown
from proconsul.peering.import_log import ImportLog
from proconsul.peering.import_plan import (
    Change,
    ImportPlan,
    ImportUsage,
    measure,
    node_deletion,
    service_deletion,
)
from proconsul.proto.peer_resources_pb2 import ExportedService, Names
from proconsul.runtime.scheduler import run_steps
from proconsul.server.context import ServerContext
from proconsul.state.tables import Tables
from proconsul.util.gocase import go_lower
from proconsul.util.refusal import Refusal
from proconsul.util.steps import Steps, filter_rows, map_rows

HIDDEN_LINKS_MAX = 10_000
"""The state machine links each imported name to the wildcards of ingress gateways, and never unlinks it."""
_LIST_BYTES_MAX = 1 << 20
_SMALL_NODE_INSTANCES = 8


class Importer:
    """The resources that arrive on one stream. Call `apply` for one at a time."""

    def __init__(self, context: ServerContext, peering: p.Peering) -> None:
        self._context = context
        self._store = context.store
        self._name = peering.name
        self._log = ImportLog(context, peering)
        self._bytes_max = context.config.peering.max_import_bytes
        self._usage: ImportUsage | None = None
        """None until it is measured, and after a write of unknown outcome."""
        self.imported: list[str] = []
        """The sorted names in the peer's last list of services."""

    async def apply(self, resource_url: str, resource_id: str, payload: bytes) -> None:
        """Stores a resource. It skips unchanged data, and waits if the peer exceeds its rate of writes.

        Raises `DomainError` with the text of a NACK, `TimeoutError` and Raft's errors.
        """
        peering = await self._log.settle()
        match resource_url:
            case r.SERVICE_URL:
                await self._import_service(resource_id, payload)
            case r.SERVICE_LIST_URL:
                await self._import_list(payload)
            case r.TRUST_BUNDLE_URL:
                await self._import_bundle(payload)
            case r.SERVER_ADDRESSES_URL:
                await self._import_addresses(payload, peering)
            case _:
                raise DomainError(f"the type of resource {shown(resource_url)} is unknown")

    def _sender(self) -> checks.Sender:
        bundle = self._store.peerings.bundle(self._name).value
        return checks.Sender(
            self._name,
            bundle.trust_domain if bundle else "",
            self._store.connect.trust_domain,
            ip_address(self._context.config.addresses.rpc_advertise[0]).is_loopback,
            self._store.tables.virtual_network,
        )

    async def _import_service(self, name: str, payload: bytes) -> None:
        """The service need not be in the peer's list, because Consul sends sidecars before the list."""
        mesh_name = checks.mesh_name_of(name)
        async with _throttled():
            instances, refusal = await run_steps(self._read(name, payload), internal=True)
        if instances and go_lower(name) not in self._log.catalog.service_names:
            self._admit_name(mesh_name)
        if instances and mesh_name:
            await allocation.enable(self._context)
        if refused := await self._replace(name, instances):
            raise DomainError(
                f"{refused} instances exceed the limits of {r.INSTANCES_MAX} instances and"
                f" {self._bytes_max >> 20} MiB for one peer: export less, or for more memory raise"
                " peering.max_import_bytes on the importer's servers"
            )
        if refusal:
            raise DomainError(refusal.reason)

    def _read(
        self, name: str, payload: bytes
    ) -> Steps[tuple[list[c.CheckServiceNode], Refusal | None]]:
        """Returns the valid instances, and a refusal if there are others."""
        items = checks.decode(ExportedService, payload, r.RESOURCE_BYTES_MAX).instances
        require(len(items) <= r.INSTANCES_MAX, f"it has more than {r.INSTANCES_MAX} instances")
        instances: list[c.CheckServiceNode] = []
        first_error: Refusal | None = None
        sender = self._sender()
        servers = self._context.raft_servers()
        for item in items:
            try:
                instances.append(_storable(checks.read_instance(item, name, sender), servers))
            except DomainError as error:
                first_error = first_error or Refusal(str(error))
            yield
        if first_error is None:
            return instances, None
        return instances, Refusal(
            f"{len(items) - len(instances)} instances were left out: {first_error}"
        )

    def _admit_name(self, mesh_name: str) -> None:
        require(
            len(self._log.catalog.service_names) < r.SERVICES_MAX,
            f"it exceeds the limit of {r.SERVICES_MAX} services and sidecars for one peer: export less",
        )
        t = self._store.tables
        if mesh_name and WILDCARD in t.gateway_names and go_lower(mesh_name) not in t.gateway_names:
            require(
                len(t.gateway_names) - len(t.service_names) < HIDDEN_LINKS_MAX,
                "too many names were imported: the importer must delete and rewrite the config entries"
                " of its ingress gateways with a wildcard",
            )

    async def _replace(self, name: str, rows: list[c.CheckServiceNode]) -> int:
        """Makes these the instances of a service. Returns how many of them exceed a limit."""
        if self._usage is None:
            await (
                self._log.repair_virtual_ips()
            )  # an earlier stream may have ended before its repair
            async with _throttled():
                measured = await run_steps(measure(self._log.catalog), internal=True)
            self._usage = measured
        usage, self._usage = self._usage, None
        async with _throttled():
            plan = ImportPlan(
                catalog=self._log.catalog,
                peer=self._name,
                name=name,
                usage=usage,
                bytes_max=self._bytes_max,
            )
            await run_steps(plan.replace_instances(rows), internal=True)
        await self._log.commit(plan.changes)
        changed = map(go_lower, {name, *plan.displaced})
        await self._log.repair_virtual_ips({key.removesuffix(c.SIDECAR_SUFFIX) for key in changed})
        self._usage = usage
        return plan.refused

    async def _import_list(self, payload: bytes) -> None:
        """Deletes the services that the list lacks."""
        async with _throttled():
            names = checks.decode(Names, payload, _LIST_BYTES_MAX).names
            require(len(names) <= r.INSTANCES_MAX, f"it has more than {r.INSTANCES_MAX} names")
            valid = sorted(set(filter(checks.is_plain, names)))
            listed = set(await run_steps(map_rows(valid, go_lower), internal=True))
            stored = sorted(self._log.catalog.service_names)
            gone = [key for key in stored if key.removesuffix(c.SIDECAR_SUFFIX) not in listed]
        self.imported = valid[: r.SERVICES_MAX]
        for key in gone:
            await self._replace(key, [])

    async def _import_bundle(self, payload: bytes) -> None:
        async with _throttled():
            bundle = checks.read_bundle(payload, self._name)
            sender = self._sender()

        def build(_: p.Peering | None = None) -> p.BundleWriteRequest:
            problem = claim_problem(
                bundle, {sender.own_domain}, self._store.peerings.bundles().value
            )
            if problem:
                raise DomainError(problem.reason)
            return p.BundleWriteRequest(bundle)

        build()
        stored = self._store.peerings.bundle(self._name).value
        if stored is not None and stored.is_same(bundle):
            return
        if bundle.trust_domain != sender.trust_domain:
            await self._remove_sidecars_outside(bundle.trust_domain)
        await self._log.write(MessageType.PEERING_TRUST_BUNDLE_WRITE, build, len(payload))

    async def _remove_sidecars_outside(self, domain: str) -> None:
        """Sidecars may arrive before the first bundle, so they are compared with it now."""
        of_nodes = self._log.catalog.services.values()
        sidecars = [row for rows in of_nodes for row in rows.values() if row.kind]

        def is_outside(row: c.NodeService) -> bool:
            return claimed_domain(row.connect.peer_meta or c.PeerMeta()) != domain

        async with _throttled():
            outside = await run_steps(filter_rows(sidecars, is_outside), internal=True)
        for name in sorted({row.service for row in outside}):
            await self._replace(name, [])

    async def _import_addresses(self, payload: bytes, peering: p.Peering) -> None:
        require(peering.is_dialer, "only the side that has generated the token may send addresses")
        async with _throttled():
            addresses = checks.read_server_addresses(payload, self._sender())
        if addresses != peering.peer_server_addresses:
            await self._log.write(
                MessageType.PEERING_WRITE,
                lambda row: p.PeeringWriteRequest(replace(row, peer_server_addresses=addresses)),
                len(payload) + sum(map(len, peering.peer_ca_pems or ())),
            )


async def remove_imported(context: ServerContext, peering: p.Peering) -> None:
    """Deletes the catalog, the virtual IPs and the trust bundle of a peering that has ended.

    Call it again after a failure. Raises Raft's errors, and `DomainError` if the peering is gone or in use.
    """
    log = ImportLog(context, peering, has_ended=True)
    await log.settle()
    if go_lower(peering.name) in context.store.tables.trust_bundles:
        request = p.NameRequest(peering.name)
        await log.write(MessageType.PEERING_TRUST_BUNDLE_DELETE, request)
    with suppress(DomainError):
        await log.commit(_deletions(log.catalog, peering.name))
    # A leader of Consul imports names that transactions refuse, such as those with NUL.
    for node in list(log.catalog.nodes):
        await log.write(
            MessageType.DEREGISTER, c.DeregisterRequest(node=node, peer_name=peering.name)
        )
    await log.repair_virtual_ips()


def _storable(row: c.CheckServiceNode, servers: ServerSet) -> c.CheckServiceNode:
    """Keeps only the default port beside a server that cannot store several. Health must still arrive."""
    if row.service.ports and servers.unstorable(requirements(row.service)):
        return replace(row, service=replace(row.service, ports=UNSET))
    return row


def _deletions(catalog: Tables, peer: str) -> Iterator[Change]:
    """A large node is emptied first, because one command for all its instances would hold up the log."""
    for node in list(catalog.nodes):
        services = list(catalog.services.get(node, {}).values())
        if len(services) > _SMALL_NODE_INSTANCES:
            yield from ([service_deletion(node, service.id, peer)] for service in services)
        yield [node_deletion(node, peer)]


@asynccontextmanager
async def _throttled() -> AsyncIterator[None]:
    """Pauses after a computation for as long as it took, so that a peer gets at most half of our time."""
    clock = asyncio.get_running_loop().time
    began = clock()
    try:
        yield
    except DomainError:
        await asyncio.sleep(clock() - began)  # noqa: ASYNC120 - a cancelled stream sends no NACK
        raise
    await asyncio.sleep(clock() - began)
