"""Adapts the catalog to the anti-entropy of Consul's agents, which is less tolerant than ours.

Such an agent compares its services with the catalog field by field, so it must see them in its own form
(`domain.port_forms`). It also sends a service with each result of its checks, and never the result
alone. If the service were refused, a dead instance would stay healthy.

Gossip says which program a node runs. A forged tag gains nothing, because the permissions stay the same.
"""

import logging

from msgspec.structs import replace

from proconsul.compat.capabilities import Capability
from proconsul.compat.servers import ServerSet
from proconsul.domain.catalog import types as c
from proconsul.domain.port_forms import in_consuls_form
from proconsul.domain.requirements import requirements
from proconsul.gossip.core.serf import Member
from proconsul.rpc.table import Call
from proconsul.server.catalog.registration import prepared_service
from proconsul.server.context import ServerContext
from proconsul.server.peers.gossip import ServerGossip
from proconsul.server.reads import RequestError

log = logging.getLogger("proconsul.catalog")


class ConsulClients:
    """Adapts the requests of Consul's agents, and their responses. Without `gossip`, it changes nothing."""

    def __init__(self, context: ServerContext, gossip: ServerGossip | None) -> None:
        self._context = context
        self._gossip = gossip

    def _agent_of(self, node: str) -> Member | None:
        """Returns the node's member if it runs Consul."""
        member = self._gossip.lan.member(node) if self._gossip else None
        return member if member and "proconsul" not in member.tags else None

    def without_refused_service(self, request: c.RegisterRequest) -> c.RegisterRequest:
        """Returns the request with only its checks if we would refuse its change of a stored instance.

        At its next comparison, the agent sends a changed service without checks, and logs the refusal.
        """
        context = self._context
        if (
            (service := request.service) is None
            or not (request.check or request.checks)
            or request.datacenter not in ("", context.datacenter)
            or not self._agent_of(request.node)
            or (stored := context.store.catalog.instance(request.node, service.id)) is None
            or self._accepts(service, stored)
        ):
            return request
        log.debug("writing only the checks of a service: node=%s", request.node)
        return replace(request, service=None)

    def _accepts(self, service: c.NodeService, stored: c.NodeService) -> bool:
        try:
            prepared_service(service, stored)
        except RequestError:
            return False
        if not (needed := requirements(service)):
            return True
        servers = self._context.raft_servers()
        if not self._context.is_leader and self._gossip:  # a follower goes by gossip, too
            known = (row.meta.replica for row in self._gossip.verified_lan.servers())
            servers = ServerSet(servers.datacenter, [*servers.replicas, *known])
        return not servers.unstorable(needed)

    def for_log(self, request: c.RegisterRequest) -> c.RegisterRequest:
        """Returns the request to propose. Beside a server of Consul, its agents' services keep their form.

        That server responds to their anti-entropy with the stored row. In our form, it would always differ.
        """
        service = request.service
        if not (service and service.ports and self._agent_of(request.node)):
            return request
        if self._context.raft_servers().has(Capability.OWN_KINDS):
            return request
        if not self._context.replicas.own_agents_have(Capability.DEFAULT_PORTS):
            return request  # Consul's server would give them the port 0.
        stored = self._context.store.catalog.instance(request.node, service.id)
        if stored and stored.with_default_port().port != service.port:
            return request  # Consul's state machine would ignore a change of `Default` alone.
        return replace(request, service=in_consuls_form(service))

    def for_comparison(
        self, response: c.IndexedNodeServiceList, call: Call
    ) -> c.IndexedNodeServiceList:
        """Returns a node's services in Consul's form if its own agent of Consul has asked for them."""
        node = response.node_services.node
        services = response.node_services.services or ()
        member = self._agent_of(node.node) if node and any(row.ports for row in services) else None
        if not (member and call.source and call.source[0] == member.address[0]):
            return response
        converted = c.NodeServiceList(node, list(map(in_consuls_form, services)))
        return replace(response, node_services=converted)
