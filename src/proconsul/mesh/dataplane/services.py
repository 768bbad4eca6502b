"""Consul's public gRPC services: dataplanes, server discovery, logins, DNS and the CA.

The statuses follow `agent/grpc-external/services`. This module does not load Envoy's types, because every
component of consul-k8s calls it, and some wait only half a second.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from proconsul.domain import errors
from proconsul.domain.acl.requests import ACLLoginParams, ACLLoginRequest, ACLLogoutRequest
from proconsul.domain.catalog import types as c
from proconsul.domain.mesh.ca.types import CASignRequest, IndexedCARoots, Requester
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.dataplane.balancing import Balancer
from proconsul.mesh.dataplane.calls import PublicCalls, grpc_error
from proconsul.proto import dataplane_pb2 as pb
from proconsul.proto import valid_utf8
from proconsul.rpc import methods
from proconsul.rpc.grpc.call import GrpcCall, GrpcError, Status
from proconsul.rpc.grpc.service import GrpcMethod, server_streaming, unary
from proconsul.runtime.workers import load
from proconsul.server.catalog.central_config import merged_instance
from proconsul.util.errors import ProconsulError, WireError

DATAPLANE = "/hashicorp.consul.dataplane.DataplaneService/"
WATCH_SERVERS = "/hashicorp.consul.serverdiscovery.ServerDiscoveryService/WatchServers"
ACL = "/hashicorp.consul.acl.ACLService/"
DNS_QUERY = "/hashicorp.consul.dns.DNSService/Query"
CONNECT_CA = "/hashicorp.consul.connectca.ConnectCAService/"
LAG_PAUSES_S = (0.05, 0.2, 0.75, 2.0)
"""A follower looks for a registration again after these pauses, because consul-dataplane asks only once."""
SERVERS_RECHECK_S = 30.0
"""A server's WAN address is in the catalog, and its change is reported within this time."""
_DEFAULT = "default"
_KINDS = {
    "": 1,
    c.CONNECT_PROXY: 2,
    c.MESH_GATEWAY: 3,
    c.TERMINATING_GATEWAY: 4,
    c.INGRESS_GATEWAY: 5,
    c.API_GATEWAY: 6,
}

type ResolveDns = Callable[[bytes, str, bool, str], Awaitable[bytes | None]]
"""`(message, source address, is TCP, token)` returns the response, or None if the message is no query."""


class PublicServices:
    """The handlers. Each takes the token from the call's metadata."""

    def __init__(self, calls: PublicCalls, balancer: Balancer, resolve_dns: ResolveDns) -> None:
        self._calls = calls
        self._context = calls.context
        self._balancer = balancer
        self._resolve_dns = resolve_dns

    def methods(self) -> list[GrpcMethod]:
        """Returns all methods, with their limits and audit."""
        served = (
            unary(DATAPLANE + "GetSupportedDataplaneFeatures", pb.Empty, self._features),
            unary(DATAPLANE + "GetEnvoyBootstrapParams", pb.BootstrapRequest, self._bootstrap),
            server_streaming(WATCH_SERVERS, pb.ServersRequest, self._watch_servers),
            unary(ACL + "Login", pb.LoginRequest, self._login, wraps_rpc=True),
            unary(ACL + "Logout", pb.LogoutRequest, self._logout, wraps_rpc=True),
            unary(DNS_QUERY, pb.DnsMessage, self._query_dns, wraps_rpc=True),
            server_streaming(CONNECT_CA + "WatchRoots", pb.Empty, self._watch_roots),
            unary(CONNECT_CA + "Sign", pb.SignRequest, self._sign, wraps_rpc=True),
        )
        return [self._calls.guard(method) for method in served]

    async def _features(self, call: GrpcCall, _request: pb.Empty) -> Message:
        """Clients repeat only this call, so it must fail until a new token has reached this server."""
        await self._calls.authenticate(call)
        response = pb.FeaturesResponse()
        for name in ("WATCH_SERVERS", "EDGE_CERTIFICATES", "ENVOY_BOOTSTRAP", "FIPS"):
            response.features.add(name=name, supported=name != "FIPS")
        return response

    async def _bootstrap(self, call: GrpcCall, request: pb.BootstrapRequest) -> Message:
        _check_tenancy(request.namespace, request.partition)
        call.subject = request.proxy_id or request.service_id
        authorizer = await self._calls.authorizer(call)
        if not (request.node_name or request.node_id):
            raise WireError("Node ID or name required to lookup the service")
        found = self._find(request, call.subject)
        for pause_s in LAG_PAUSES_S:
            if found is None and not self._context.is_leader:
                await asyncio.sleep(pause_s)
                found = self._find(request, call.subject)
        if found is None and (
            authorizer.service_write_any() or authorizer.node_read(request.node_name)
        ):
            where = request.node_name or request.node_id
            raise GrpcError(
                Status.NOT_FOUND, f"Service not found: register {call.subject} on the node {where}"
            )
        if found is None or not authorizer.service_read(found[1].service):
            raise errors.MissingPermissionError("service:read")
        return await _bootstrap_response(self._context.datacenter, *found)

    def _find(
        self, request: pb.BootstrapRequest, proxy_id: str
    ) -> tuple[c.Node, c.NodeService] | None:
        store = self._context.store
        node = (
            store.catalog.node_row(request.node_name)
            or store.catalog.node_by_id(request.node_id).value
        )
        proxy = merged_instance(store, node.node, proxy_id).value if node else None
        return (node, proxy) if node and proxy else None

    def _watch_servers(
        self, call: GrpcCall, request: pb.ServersRequest
    ) -> AsyncGenerator[list[bytes]]:
        def current() -> Message:
            self._balancer.note_use()
            response = pb.ServersResponse()
            for server in self._balancer.servers:
                node = self._context.store.catalog.node_row(server.node) if request.wan else None
                wan = (node.tagged_addresses or {}).get("wan") if node else None
                address = wan or server.address[0]
                version = server.build.partition(":")[0]
                response.servers.add(id=server.id, address=address, version=version)
            return response

        async def fetch(last: Message | None) -> Message:
            if current() == last:
                await self._balancer.servers_changed.wait(SERVERS_RECHECK_S)
            return current()

        return self._watch(call, fetch)

    def _watch_roots(self, call: GrpcCall, _request: pb.Empty) -> AsyncGenerator[list[bytes]]:
        index = 0

        async def fetch(_last: Message | None) -> Message:
            nonlocal index
            request = DCSpecificRequest(
                datacenter=self._context.datacenter, min_query_index=index, allow_stale=True
            )
            roots = await self._context.call(methods.CONNECT_CA_ROOTS, request)
            index = max(roots.index, 1)
            return _roots_response(roots)

        return self._watch(call, fetch)

    async def _watch(
        self, call: GrpcCall, fetch: Callable[[Message | None], Awaitable[Message]]
    ) -> AsyncGenerator[list[bytes]]:
        """Yields each new result of `fetch(the last one)`, for as long as the caller's token exists."""
        last = current = None
        while True:
            authorizer = await self._calls.authenticate(call)
            with self._calls.tokens.watches.while_unchanged(call.token, authorizer):
                current = await fetch(last)
            if current is not None and current != last:
                last = current
                yield [current.SerializeToString()]

    async def _login(self, call: GrpcCall, request: pb.LoginRequest) -> Message:
        _check_tenancy(request.namespace, request.partition)
        login = ACLLoginRequest(
            datacenter=request.datacenter or self._context.datacenter,
            auth=ACLLoginParams(
                request.auth_method, request.bearer_token, dict(request.meta) or None
            ),
        )
        try:
            token = await self._calls.rpc(call, methods.ACL_LOGIN, login)
        except errors.AclNotFoundError as error:
            raise GrpcError(Status.INVALID_ARGUMENT, str(error)) from error
        except errors.NoBindingError:
            raise
        except errors.PermissionDeniedError as error:
            # A leader of Consul denies only if nothing is bound, and gives no detail.
            status = Status.UNAUTHENTICATED if error.detail else Status.PERMISSION_DENIED
            raise GrpcError(status, str(error)) from error
        return pb.LoginResponse(
            token={"accessor_id": token.accessor_id, "secret_id": token.secret_id}
        )

    async def _logout(self, call: GrpcCall, request: pb.LogoutRequest) -> Message:
        if not request.token:
            raise WireError("token is required")
        datacenter = request.datacenter or self._context.datacenter
        logout = ACLLogoutRequest(datacenter=datacenter, token=request.token)
        with suppress(errors.AclNotFoundError):  # consul-k8s may have deleted it with its pod
            await self._calls.rpc(call, methods.ACL_LOGOUT, logout)
        return pb.Empty()

    async def _query_dns(self, call: GrpcCall, request: pb.DnsMessage) -> Message:
        if request.protocol not in (request.TCP, request.UDP):
            raise WireError("error protocol type not set")
        is_tcp = request.protocol == request.TCP
        response = await self._resolve_dns(request.data, call.peer.address[0], is_tcp, call.token)
        if response is None:
            raise WireError("the message is not a DNS query")
        return pb.DnsMessage(data=response)

    async def _sign(self, call: GrpcCall, request: pb.SignRequest) -> Message:
        if not request.csr:
            raise WireError("CSR is required")
        here = self._context.datacenter
        # The key is not on this server, so the leaf must not name it.
        sign = CASignRequest(
            datacenter=here, token=call.token, csr=request.csr, requester=Requester(here)
        )
        try:
            issued = await self._calls.rpc(call, methods.CONNECT_CA_SIGN, sign)
        except ProconsulError as error:
            raise grpc_error(error, Status.INVALID_ARGUMENT) from error
        return pb.SignResponse(cert_pem=issued.cert_pem)


def _check_tenancy(namespace: str, partition: str) -> None:
    if {namespace, partition} - {"", _DEFAULT}:
        raise WireError(
            "namespaces and partitions are features of Consul Enterprise: leave them empty"
        )


async def _bootstrap_response(datacenter: str, node: c.Node, proxy: c.NodeService) -> Message:
    is_sidecar = proxy.kind == c.CONNECT_PROXY
    service = valid_utf8(proxy.proxy.destination_service_name if is_sidecar else proxy.service)
    response = pb.BootstrapResponse(
        kind=_KINDS.get(proxy.kind, 0),
        service=service,
        identity=service,
        namespace=_DEFAULT,
        partition=_DEFAULT,
        datacenter=datacenter,
        node_id=node.id,
        node_name=valid_utf8(node.node),
    )
    try:
        response.config.SetInParent()
        response.config.update(proxy.proxy.config or {})
    except (ValueError, TypeError) as error:
        raise errors.DomainError(f"Proxy.Config of {proxy.id} is not JSON: {error}") from error
    if (logs := proxy.proxy.access_logs) and logs.enabled:
        module = await load("proconsul.mesh.envoy.access_logs")
        response.access_logs.append(json.dumps(MessageToDict(module.access_log(logs))))
    return response


def _roots_response(roots: IndexedCARoots) -> Message:
    response = pb.RootsResponse(
        active_root_id=roots.active_root_id, trust_domain=roots.trust_domain
    )
    for root in roots.roots or ():
        response.roots.add(
            id=root.id,
            name=root.name,
            serial_number=root.serial_number,
            signing_key_id=root.signing_key_id,
            root_cert=root.root_cert,
            intermediate_certs=root.intermediate_certs,
            active=root.active,
        ).rotated_out_at.FromNanoseconds(root.rotated_out_ns)
    return response
