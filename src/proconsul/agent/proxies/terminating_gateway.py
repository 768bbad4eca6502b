"""What a terminating gateway has to know, collected from its registration and from the servers."""

from __future__ import annotations

from proconsul.agent.proxies import questions
from proconsul.agent.proxies.answers import Answers
from proconsul.agent.proxies.surroundings import Surroundings
from proconsul.domain.catalog import TERMINATING_GATEWAY, NodeService
from proconsul.domain.config_entries.kinds import ServiceResolverConfigEntry, ServiceResolverSubset
from proconsul.domain.discovery_chain.graph import NO_RESOLVER
from proconsul.domain.gateways import GatewayService
from proconsul.envoy.clusters import CONNECT_TIMEOUT_S
from proconsul.envoy.registrations import binds_of, is_dns_logical
from proconsul.envoy.settings import Settings
from proconsul.envoy.terminating_gateway import ExternalService, TerminatingGatewaySnapshot
from proconsul.util.gocase import go_lower
from proconsul.util.steps import Steps


def terminating_gateway_snapshot(
    gateway: NodeService, agent: Surroundings, answers: Answers
) -> Steps[TerminatingGatewaySnapshot | None]:
    """Returns None while the roots or the gateway's config entry are not known."""
    trust, resolvers = answers.get(questions.trust), answers.get(questions.resolvers) or {}
    links = answers.get(questions.linked_services, gateway.service, TERMINATING_GATEWAY)
    if trust is None or links is None:
        return None
    timeout_s = Settings(gateway.proxy.config).seconds("connect_timeout_ms") or CONNECT_TIMEOUT_S
    services = []
    for link in links:
        resolver = resolvers.get(go_lower(link.service.name), NO_RESOLVER)
        if service := _service(link, resolver, timeout_s, agent, answers):
            services.append(service)
        yield
    return TerminatingGatewaySnapshot(
        agent.datacenter, trust, binds_of(gateway), tuple(services), is_dns_logical(gateway)
    )


def _service(
    link: GatewayService,
    resolver: ServiceResolverConfigEntry,
    timeout_s: float,
    agent: Surroundings,
    answers: Answers,
) -> ExternalService | None:
    """Returns None while the service has no certificate, or the gateway's token may not act for it."""
    name, subsets = link.service.name, {}
    leaf = answers.get_section(f"the certificate of {name}", questions.leaf, name, ())
    protocol = answers.get_section(f"the protocol of {name}", questions.protocol, name)
    access = answers.get_section(
        f"the access to {name}", questions.access, name, agent.default_allows
    )
    for label, subset in {"": ServiceResolverSubset(), **(resolver.subsets or {})}.items():
        found = answers.get_section(
            f"the subset {label!r} of {name}",
            questions.instances,
            name,
            agent.datacenter,
            subset,
            False,
        )
        subsets[label] = found.endpoints if found else ()
    if leaf is None or protocol is None or access is None:
        return None
    timeout_s = resolver.connect_timeout_ns / 1e9 or timeout_s
    return ExternalService(link, leaf, protocol, access, subsets, timeout_s)
