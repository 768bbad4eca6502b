"""A leader without Raft and sockets, and the resources that a peer sends to it. Use it in virtual time."""

import asyncio
import time
import uuid
from copy import replace
from datetime import UTC, datetime
from functools import cache
from typing import Any

from proconsul.domain.base import raw_time
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.virtual_ips import DEFAULT_NETWORK
from proconsul.domain.peering import resources as r
from proconsul.domain.peering import service_names as names
from proconsul.domain.peering import types as p
from proconsul.domain.peering.protobuf import encode_stored, from_message, to_message
from proconsul.mesh.virtual_ips import allocation
from proconsul.peering.importer import Importer, remove_imported
from proconsul.pki.agent_ca import create_root
from proconsul.proto import catalog_pb2
from proconsul.proto.peer_resources_pb2 import ExportedService, Names
from proconsul.state.tables import Tables
from proconsul.util.steps import run_to_completion
from tests.support.endpoint_support import ServerInMemory
from tests.support.raft_in_memory import RaftInMemory

OUR_ID = "11111111-0000-0000-0000-000000000000"
OURS = f"{OUR_ID}.consul"
EAST = "east.consul"
WEST = "west.consul"
"""Trust domains."""

type Resource = tuple[str, str, bytes]


class OrderedRaft(RaftInMemory):
    """Applies commands in order, each after `commit_s`, even if their callers are cancelled."""

    def __init__(self) -> None:
        super().__init__()
        self.commit_s = 0.0
        self.log: list[bytes] = []
        self._in_order = asyncio.Lock()

    async def apply(self, data: bytes, _deadline: float) -> object:
        return await asyncio.shield(asyncio.ensure_future(self._commit_later(data)))

    async def _commit_later(self, data: bytes) -> object:
        async with self._in_order:
            await asyncio.sleep(self.commit_s)
            self.log.append(data)
            return self.commit(data)

    async def barrier(self, _deadline: float) -> None:
        await asyncio.sleep(0)
        async with self._in_order:
            pass


class Leader(ServerInMemory):
    """A leader whose `log` follows `index`. `peering` has settings of that group."""

    def __init__(self, index: int = 0, advertise: str = "10.0.0.1", **peering: int) -> None:
        settings = {f"peering_{name}": value for name, value in peering.items()}
        super().__init__(raft=OrderedRaft(), rpc_advertise=(advertise, 8300), **settings)
        self.index = index
        self.log = self.raft.log

    def unix_ns(self) -> int:
        return time.time_ns()

    async def start(self, cluster_id: str = OUR_ID) -> Leader:
        """Gives the cluster a CA and virtual IPs."""
        config = ca.CAConfiguration(cluster_id=cluster_id, provider="consul")
        request = ca.CARequest(op=ca.CA_SET_CONFIG, config=config)
        await self.apply(MessageType.CONNECT_CA, request)
        await self.set_roots(cluster_id)
        await allocation.enable(self)
        return self

    async def set_roots(self, *labels: str) -> None:
        roots = [ca.CARoot(id=n, root_cert=root(n), active=n == labels[0]) for n in labels]
        request = ca.CARequest(
            op=ca.CA_SET_ROOTS, index=self.store.connect.roots_index, roots=roots
        )
        assert await self.apply(MessageType.CONNECT_CA, request)

    async def peer(self, name: str, *, dials: bool = False) -> p.Peering:
        """Creates a peering whose stream has a secret, and returns its row."""
        id_, secret = (str(uuid.UUID(int=2 * self.index + n)) for n in (1, 2))
        row = p.Peering(id_, name, peer_server_addresses=["192.0.2.1:8503"] if dials else None)
        await self.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(row))
        token = p.Secret(str(uuid.uuid5(uuid.UUID(secret), "token")))
        steps = {
            "generate": token,
            "exchange": replace(token, pending_secret=secret),
            "promote": p.Secret(secret),
        }
        for step, value in ({"dial": p.Secret(secret)} if dials else steps).items():
            request = p.SecretsRequest(id_, **{step: value})
            await self.apply(MessageType.PEERING_SECRETS_WRITE, request)
        return self.store.tables.peerings[name]

    async def importer(self, name: str = "east", *, dials: bool = False) -> Importer:
        """Returns the importer of a new stream. The peering is created if it is missing."""
        row = self.store.tables.peerings.get(name) or await self.peer(name, dials=dials)
        return Importer(self, row)

    async def mark_deleted(self, name: str) -> None:
        row = replace(
            self.store.tables.peerings[name], state=p.DELETING, raw_deleted_at=raw_time(1)
        )
        await self.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(row))

    async def delete(self, name: str) -> None:
        """Does what the leader's routine does after a request to delete a peering."""
        await self.mark_deleted(name)
        await remove_imported(self, self.store.tables.peerings[name])
        await self.apply(MessageType.PEERING_DELETE, p.NameRequest(name))

    async def register(self, row: c.CheckServiceNode) -> None:
        request = c.RegisterRequest(
            datacenter="dc1", id=row.node.id, node=row.node.node, address=row.node.address,
            node_meta=row.node.meta, service=row.service, checks=row.checks,
        )  # fmt: skip
        await self.apply(MessageType.REGISTER, request)

    async def deregister(self, node: str, service_id: str = "") -> None:
        request = c.DeregisterRequest(node=node, service_id=service_id)
        await self.apply(MessageType.DEREGISTER, request)

    async def write_entry(self, kind: str, name: str, **fields: Any) -> None:
        entry = from_map({"Kind": kind, "Name": name, **fields}).normalize()
        await self.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", entry))

    async def export(self, **services_by_peer: list[str]) -> None:
        services = [
            {"Name": name, "Consumers": [{"Peer": peer}]}
            for peer, exported in services_by_peer.items()
            for name in exported
        ]
        await self.write_entry("exported-services", "default", Services=services)

    def catalog(self, peer: str = "east") -> Tables:
        return self.store.tables.imported.get(peer) or Tables()

    def instances(self, service: str, peer: str = "east") -> list[c.CheckServiceNode]:
        return run_to_completion(self.store.catalog_of(peer).check_service_nodes(service)).value

    def addresses(self, peer: str = "east") -> dict[str, str]:
        """Returns the virtual IP of each service of a peer."""
        rows = self.store.tables.virtual_ips.items()
        return {name: row.address_in(DEFAULT_NETWORK) for (of, name), row in rows if of == peer}


@cache
def root(_label: str) -> str:
    """Returns a root certificate, the same one for the same label."""
    return create_root(1, datetime(2026, 1, 1, tzinfo=UTC)).certificate


def instance(
    name: str, node: str | c.Node = "n1", statuses: tuple[str, ...] = ("passing",), **fields: Any
) -> c.CheckServiceNode:
    host = c.Node(node=node, address="198.51.100.1") if isinstance(node, str) else node
    row = c.NodeService(**{"id": name, "service": name, "port": 80} | fields)
    checks = [
        c.HealthCheck(host.node, f"{row.id}-{at}", "check", status, service_id=row.id)
        for at, status in enumerate(statuses)
    ]
    return c.CheckServiceNode(host, row, checks)


def sidecar(
    name: str, domain: str = EAST, node: str | c.Node = "gateway", **fields: Any
) -> c.CheckServiceNode:
    """Returns a peer's gateway as the sidecar of its service."""
    identities = [names.service_identity(name, "dc1", domain)]
    meta = c.PeerMeta([names.exported_sni(name, "us", domain)], identities, "tcp")
    defaults = {
        "kind": c.CONNECT_PROXY,
        "proxy": c.ConnectProxyConfig(name),
        "connect": c.ServiceConnect(peer_meta=meta),
    }
    return instance(name + c.SIDECAR_SUFFIX, node, **defaults | fields)


def service(*rows: c.CheckServiceNode, name: str | None = None) -> Resource:
    """Returns a resource with all fields of the rows, also those that no exporter should send."""
    items = [to_message(row, catalog_pb2.Instance).SerializeToString() for row in rows]
    name = rows[0].service.service if name is None else name
    return r.SERVICE_URL, name, ExportedService(instances=items).SerializeToString()


def rows_in(payload: bytes) -> list[c.CheckServiceNode]:
    """Returns the instances in a resource, with all fields that Consul would read."""
    messages = map(catalog_pb2.Instance.FromString, ExportedService.FromString(payload).instances)
    return [from_message(message, c.CheckServiceNode) for message in messages]


def listing(*services: str) -> Resource:
    return r.SERVICE_LIST_URL, "exported-service-list", Names(names=services).SerializeToString()


def servers(*addresses: str) -> Resource:
    return r.SERVER_ADDRESSES_URL, "server-addrs", Names(names=addresses).SerializeToString()


def bundle(domain: str = EAST, *roots: str, **fields: Any) -> Resource:
    row = p.TrustBundle(domain, root_pems=list(roots) or [root(domain)], **fields)
    return r.TRUST_BUNDLE_URL, "roots", encode_stored(row)
