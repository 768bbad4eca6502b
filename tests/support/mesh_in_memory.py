"""A server in memory with default deny, which computes proxies from its catalog. Only leaves are made up."""

import asyncio
import uuid
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.virtual_ips import ENABLED, ENABLED_FOR_GATEWAYS
from proconsul.domain.system_metadata import SystemMetadataEntry
from proconsul.mesh.dataplane.catalog import CatalogSource
from proconsul.mesh.dataplane.common_reads import common_reads, read_as_server
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.proxycfg.queries import ProxyQueries
from proconsul.runtime.scope import TaskScope
from tests.support.http_in_memory import HttpInMemory
from tests.support.proxy_support import ENVIRONMENT, Servers

NODE = "pods"
READS_ALL = 'node_prefix "" { policy = "read" } service_prefix "" { policy = "write" }'


def sidecar(service: str, *upstreams: str, proxy_id: str = "", port: int = 20000) -> c.NodeService:
    """Returns a sidecar, which is transparent unless it has upstreams."""
    declared = [
        c.Upstream(destination_name=name, local_bind_port=at)
        for at, name in enumerate(upstreams, 9000)
    ]
    proxy = c.ConnectProxyConfig(
        destination_service_name=service, upstreams=declared, mode="" if declared else c.TRANSPARENT
    )
    names: dict[str, Any] = {"id": proxy_id or service, "service": f"{service}-proxy"}
    return c.NodeService(c.CONNECT_PROXY, port=port, proxy=proxy, **names)


async def settle() -> None:
    """Waits in virtual time until all queries have been repeated, also those that were refused."""
    await asyncio.sleep(8)


def _id_of(name: str) -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_OID, name))


class MeshInMemory:
    """The token of each proxy has the proxy's ID as its secret."""

    def __init__(self, scope: TaskScope) -> None:
        self.http = HttpInMemory(acls=True, has_all_reads=True)
        self.apply = self.http.apply
        self.store = self.http.context.store
        _ = scope.spawn("tokens", self.http.tokens.watches.run())
        config = ca.CAConfiguration(cluster_id=_id_of("cluster"), provider="consul")
        self.apply(Type.CONNECT_CA, ca.CARequest(op=ca.CA_SET_CONFIG, config=config))
        for flag in (ENABLED, ENABLED_FOR_GATEWAYS):
            self.apply(Type.RECORD, SystemMetadataEntry(flag, "true"))
        self.set_policy("all", READS_ALL)

    def set_policy(self, name: str, rules: str) -> None:
        policy = t.ACLPolicy(id=_id_of(name), name=name, rules=rules)
        self.apply(Type.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))

    def set_token(self, secret: str, policy: str = "all") -> None:
        links = [t.ACLLink(_id_of(policy))]
        token = t.ACLToken(accessor_id=_id_of(secret), secret_id=secret, policies=links)
        self.apply(Type.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))

    def register(self, service: c.NodeService) -> None:
        self.apply(Type.REGISTER, c.RegisterRequest(node=NODE, address="10.9.0.1", service=service))

    def write(self, kind: str, name: str, **fields: Any) -> None:
        entry = from_map({"Kind": kind, "Name": name, **fields}).normalize()
        self.apply(Type.SERVICE_INTENTIONS, ConfigEntryRequest("upsert", "dc1", entry))
        assert self.store.config_entries.find(kind, name).modify_index == self.http.context.index

    def allow(self, destination: str, *sources: str) -> None:
        rows = [{"Name": name, "Action": "allow"} for name in sources]
        self.write("service-intentions", destination, Sources=rows)

    def serve(
        self, scope: TaskScope, *proxy_ids: str, shares: bool = True
    ) -> dict[str, ResourceSet]:
        """Starts a new control plane. Returns the newest resources of each proxy, which it keeps current."""
        http = self.http
        newest: dict[str, ResourceSet] = {}
        common = common_reads("dc1", cast("Any", http), http.forwarder) if shares else None
        leaves: Any = Servers()
        balancer: Any = SimpleNamespace(admit=lambda _: None, serving=lambda *_: nullcontext())
        own_reader = partial(read_as_server, "dc1", http.forwarder)
        queries = ProxyQueries("dc1", http.forwarder.call, leaves, scope, common, own_reader)
        source = CatalogSource(ENVIRONMENT, queries, self.store, http.tokens, balancer)

        async def follow(proxy_id: str) -> None:
            async for resources in source.watch(proxy_id, proxy_id, "", NODE):
                newest[proxy_id] = resources

        for proxy_id in proxy_ids:
            _ = scope.spawn(proxy_id, follow(proxy_id))
        return newest
