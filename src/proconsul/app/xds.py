"""Composes the control plane of an agent. Importing this module loads Envoy's types."""

from collections.abc import AsyncGenerator, Coroutine
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Any

from proconsul.agent.agent import Agent
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.errors import AclNotFoundError, NoLeaderError
from proconsul.domain.mesh.shared_envoy import SHARED_ID
from proconsul.mesh.envoy.errors import UnknownProxyError
from proconsul.mesh.envoy.resources import ResourceSet
from proconsul.mesh.proxycfg.environment import ProtectedMachine, ProxyEnvironment
from proconsul.mesh.proxycfg.host import HostMonitor
from proconsul.mesh.proxycfg.queries import ProxyQueries
from proconsul.mesh.proxycfg.shared_envoy import SharedEnvoys
from proconsul.mesh.proxycfg.source import ProxySource
from proconsul.mesh.statistics_socket import SECRET_HEADER
from proconsul.mesh.traffic.reader import EnvoyReader
from proconsul.mesh.xds.requests import EnvoyTraits
from proconsul.mesh.xds.server import XdsConfig, XdsServer
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.grpc.call import GrpcCall
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.settings.agent import AgentConfig
from proconsul.util.gocase import go_lower
lazy from proconsul.app.audit import record_proxy
lazy from proconsul.app.server import Server
lazy from proconsul.audit.calls import RpcAudit
lazy from proconsul.mesh.dataplane.balancing import Balancer
lazy from proconsul.mesh.dataplane.catalog import CatalogSource
lazy from proconsul.mesh.dataplane.common_reads import common_reads, read_as_server


def start_xds(
    agent: Agent,
    config: AgentConfig,
    audit: RpcAudit | None,
    scope: TaskScope,
    server: Server | None,
    balancer: Balancer | None,
) -> XdsServer:
    """Starts the loops in `scope`. A server with a `balancer` also serves the proxies of other nodes."""
    environment = _environment(agent, config)
    settings = XdsConfig(acls=config.acl.enabled)
    own_reader: RpcCaller = partial(_read_as_agent, agent)
    if server is not None:
        own_reader = partial(read_as_server, environment.datacenter, server.forwarder)
    queries = ProxyQueries(
        environment.datacenter, agent.core.call, agent.connect.leaves, scope, own_reader=own_reader
    )
    local = ProxySource(
        environment=environment,
        queries=queries,
        registry=agent.local,
        default_token=lambda: agent.tokens.default,
        authorizer=partial(_authorizer, agent, server),
    )
    members = SharedEnvoys(local, agent.local, agent.configured.in_force, scope)
    remote = None
    if server is not None and balancer is not None:
        common = common_reads(queries.datacenter, server.routes, server.forwarder)
        shared = ProxyQueries(
            datacenter=queries.datacenter,
            caller=queries.caller,
            leaves=queries.leaves,
            scope=scope,
            common=common,
            own_reader=own_reader,
        )
        remote = CatalogSource(
            environment=environment,
            queries=shared,
            store=server.store,
            tokens=server.acl,
            balancer=balancer,
        )
        settings = XdsConfig(acls=settings.acls, catalog_proxies=server.store.catalog.count_proxies)

    def watch(
        proxy_id: str, token: str, domain: str, node: str, envoy: EnvoyTraits
    ) -> AsyncGenerator[ResourceSet]:
        if proxy_id == SHARED_ID and not node:
            return members.watch(token, envoy.version, is_running=envoy.is_running)
        if not proxy_id and members.members_of(token):
            raise UnknownProxyError("the secret is valid, but no proxy is named")
        if remote is None or go_lower(node) in ("", go_lower(config.node_name)):
            return local.watch(
                proxy_id,
                token,
                domain,
                splicer_directory=envoy.splicer_directory,
                envoy_version=envoy.version,
                is_running=envoy.is_running,
            )
        return remote.watch(
            proxy_id, token, domain, node, envoy.version, is_running=envoy.is_running
        )

    xds = XdsServer(settings, watch)
    xds.shared.metrics = agent.metrics
    xds.shared.on_decision = partial(_note_decision, agent, local, audit)
    agent.proxy_problems = partial(_local_problems, agent, xds, members)
    agent.traffic.members = members.served
    agent.envoy_versions = partial(_local_versions, agent, xds)
    _ = scope.supervise("standby", local.run)
    _ = scope.supervise("xds-metrics", xds.shared.measure)
    return xds


async def _authorizer(agent: Agent, server: Server | None, token: str) -> Authorizer:
    """A refusal closes a proxy's listeners, so a server that is still catching up reports an outage."""
    if server is None or server.routes.heard_from_leader():
        return await agent.access.authorizer(token)
    with suppress(AclNotFoundError):
        if (authorizer := await agent.access.authorizer(token)).service_write_any():
            return authorizer
    raise NoLeaderError


def _read_as_agent(agent: Agent, method: Method, request: Any) -> Coroutine[Any, Any, Any]:
    return agent.core.call(method, replace(request, token=agent.tokens.agent))


def _is_local(agent: Agent, call: GrpcCall) -> bool:
    return go_lower(call.node) in ("", go_lower(agent.settings.identity.node_name))


def _local_versions(agent: Agent, xds: XdsServer) -> set[tuple[int, ...]]:
    streams = xds.shared.versions.items()
    return {version for call, version in streams if version and _is_local(agent, call)}


def _local_problems(agent: Agent, xds: XdsServer, members: SharedEnvoys) -> dict[str, list[str]]:
    return {key: sorted(problems) for key, problems in members.served().items() if problems} | {
        call.subject: problems
        for call, subscriptions in xds.shared.subscriptions.items()
        if _is_local(agent, call) and (problems := subscriptions.problems())
    }


def _note_decision(
    agent: Agent, local: ProxySource, audit: RpcAudit | None, call: GrpcCall, denial: str
) -> None:
    if not denial and _is_local(agent, call) and agent.local.service(call.subject):
        _offer_statistics(agent, local, call)
        if ports := agent.registrations.admin_ports:
            ports.note_envoy(call.metadata)
    if audit is not None:
        record_proxy(audit.log, call, denial)


def _offer_statistics(agent: Agent, local: ProxySource, call: GrpcCall) -> None:
    """Lets the agent read an admitted Envoy until its stream ends."""
    assert call.task is not None
    secret = call.metadata.get(SECRET_HEADER, "")
    reader = EnvoyReader(call.subject, secret, partial(local.snapshot_of, call.subject))
    agent.traffic.envoys.append(reader)
    call.task.add_done_callback(lambda _: agent.traffic.envoys.remove(reader))


def _protected_machine(agent: Agent, config: AgentConfig) -> ProtectedMachine | None:
    if (ports := agent.registrations.admin_ports) is None:
        return None
    own = config.addresses
    for_clients = (*own.dns, *own.http, *own.https, *own.grpc, *own.grpc_tls)
    of_servers = (own.rpc_bind, own.serf_wan_bind, *own.peering) if config.server else ()
    listeners = tuple(
        row for row in (*for_clients, own.serf_lan_bind, *of_servers) if isinstance(row, tuple)
    )
    if config.agent_ca.enabled:
        return ProtectedMachine(ports, listeners, agent.configured.services)
    # Clusters that come from Consul may register a local service behind a gateway by the agent's API.
    return ProtectedMachine(ports, listeners, lambda: agent.local.services().values())


def _environment(agent: Agent, config: AgentConfig) -> ProxyEnvironment:
    identity = agent.settings.identity
    return ProxyEnvironment(
        datacenter=identity.datacenter,
        domains=tuple(name.strip(".") for name in (identity.domain, config.dns.alt_domain) if name),
        address=config.addresses.advertise,
        default_allows=agent.core.acl.settings.allows_calls_by_default,
        exposed_checks=agent.registrations.exposed.paths,
        wait_for_defaults=agent.registrations.central.wait_for_defaults,
        protected=_protected_machine(agent, config),
        host=HostMonitor(),
        configured_target=agent.registrations.targets.of_sidecar,
        node=identity.node_name,
        http_proxy_file=config.http_proxy_file,
    )
