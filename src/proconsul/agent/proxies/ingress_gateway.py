"""What an ingress gateway has to know, collected from its registration and from the servers."""

from __future__ import annotations

from collections.abc import Iterable

from proconsul.agent.proxies import questions
from proconsul.agent.proxies.answers import Answers
from proconsul.agent.proxies.surroundings import Surroundings
from proconsul.agent.proxies.upstreams import Upstreams
from proconsul.domain.catalog import INGRESS_GATEWAY, NodeService, Upstream
from proconsul.domain.gateways import GatewayService
from proconsul.envoy.ingress_gateway import IngressGatewaySnapshot
from proconsul.envoy.registrations import binds_of
from proconsul.util.steps import Steps


def ingress_gateway_snapshot(
    gateway: NodeService, agent: Surroundings, answers: Answers
) -> Steps[IngressGatewaySnapshot | None]:
    """Returns None while the certificates or the gateway's config entry are not known."""
    trust = answers.get(questions.trust)
    has_tls = answers.get(questions.ingress_has_tls, gateway.service)
    links = answers.get(questions.linked_services, gateway.service, INGRESS_GATEWAY)
    if trust is None or has_tls is None or links is None:
        return None
    leaf = answers.get(questions.leaf, gateway.service, _dns_names(agent, links) if has_tls else ())
    collector, upstreams, served = Upstreams(answers, agent.datacenter, trust.domain), {}, []
    for link in links:
        upstream = yield from collector.collect(Upstream(destination_name=link.service.name))
        # `*` stands for the services that speak the listener's protocol.
        if upstream and (not link.from_wildcard or upstream.chain.protocol == link.protocol):
            upstreams[link.service.name] = upstream
            served.append(link)
        yield
    if leaf is None:
        return None
    addresses = tuple(sorted({bind.host for bind in binds_of(gateway)}))
    return IngressGatewaySnapshot(trust, leaf, addresses, has_tls, tuple(served), upstreams)


def _dns_names(agent: Surroundings, links: Iterable[GatewayService]) -> tuple[str, ...]:
    """Returns the names under which clients reach the gateway."""
    names = {host.partition(":")[0] for link in links for host in link.hosts or ()}
    for domain in agent.domains:
        names |= {f"*.ingress.{domain}", f"*.ingress.{agent.datacenter}.{domain}"}
    return tuple(sorted(names))
