"""Collects the snapshot of an ingress gateway from its registration and from the servers."""

from collections.abc import Iterable

from proconsul.domain.catalog.types import INGRESS_GATEWAY, NodeService, Upstream
from proconsul.domain.mesh.ca.spiffe import NAMES_MAX, LeafNameError, leaf_dns_name
from proconsul.domain.mesh.config_entries.gateway_policy import GatewayPolicyConfigEntry
from proconsul.domain.mesh.gateways import GatewayService
from proconsul.mesh.envoy.ingress_gateway import IngressGatewaySnapshot
from proconsul.mesh.envoy.registrations import binds_of
from proconsul.mesh.envoy.tls import Leaf
from proconsul.mesh.proxycfg import entry_queries, fetch
from proconsul.mesh.proxycfg.destinations import destination_filter
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.upstreams import Upstreams
from proconsul.util.steps import Steps


def ingress_gateway_snapshot(
    gateway: NodeService, agent: ProxyEnvironment, inputs: ProxyInputs
) -> Steps[IngressGatewaySnapshot | None]:
    """Returns None while the certificates or the gateway's config entry are not known."""
    trust = inputs.get(fetch.trust)
    entry = inputs.get(fetch.ingress_entry, gateway.service)
    links = inputs.get(fetch.linked_services, gateway.service, INGRESS_GATEWAY)
    policy = inputs.get(entry_queries.gateway_policy, gateway.service)
    if trust is None or entry is None or links is None:
        return None
    ports = entry.certified_ports()
    certified = [link for link in links if link.port in ports]
    leaf = _leaf(gateway.service, agent, certified if ports or entry.tls.enabled else None, inputs)
    permitted = destination_filter(gateway, agent, inputs)
    collector = Upstreams(inputs, agent, trust, shares_routes=True, permitted=permitted)
    upstreams = {}
    served = []
    for link in links:
        with inputs.section(f"the service {link.service.name}") as section:
            section.value = collector.collect(Upstream(destination_name=link.service.name))
        upstream = section.value
        # `*` stands for the services that speak the listener's protocol.
        if upstream and (not link.from_wildcard or upstream.chain.protocol == link.protocol):
            upstreams[link.service.name] = upstream
            served.append(link)
        yield
    if leaf is None:
        return None
    addresses = tuple(sorted({bind.host for bind in binds_of(gateway)}))
    return IngressGatewaySnapshot(
        trust=trust,
        leaf=leaf,
        addresses=addresses,
        entry=entry,
        links=tuple(served),
        upstreams=upstreams,
        policy=policy or GatewayPolicyConfigEntry(),
        envoy_version=inputs.envoy_version,
    )


def _leaf(
    gateway: str,
    agent: ProxyEnvironment,
    links: Iterable[GatewayService] | None,
    inputs: ProxyInputs,
) -> Leaf | None:
    """Returns the certificate for the hosts of `links`, which are None if the listeners have no TLS.

    If the CA refuses it, the gateway gets one with only the usual names, so that these still work.
    """
    zones = [zone for domain in agent.domains for zone in (domain, f"{agent.datacenter}.{domain}")]
    usual = [] if links is None else sorted(f"*.ingress.{zone}" for zone in zones)
    hosts = sorted({host.partition(":")[0] for link in links or () for host in link.hosts or ()})
    with inputs.section(f"the certificate of {gateway}") as section:
        for wanted in ([*usual, *hosts], usual):
            names = _certifiable(wanted, gateway, agent.domains[0], inputs)
            section.value = inputs.get(fetch.leaf, gateway, names)
            if section.value is not None or inputs.is_waiting:
                break
    leaf: Leaf | None = section.value
    return leaf


def _certifiable(
    hosts: list[str], gateway: str, domain: str, inputs: ProxyInputs
) -> tuple[str, ...]:
    """Returns the names that the CA signs. One invalid name would make it refuse all of them."""
    names = []
    for host in hosts:
        try:
            names.append(leaf_dns_name(host, domain.lower(), gateway, is_ingress_host=True))
        except LeafNameError:
            inputs.leave_out(
                f"the name {host!r} in the certificate",
                "it is malformed or could name a server, so correct Hosts in the ingress-gateway entry",
            )
    if len(names) > NAMES_MAX:
        inputs.leave_out(
            f"each name from {names[NAMES_MAX]!r} on",
            f"a certificate has at most {NAMES_MAX} names, so use wildcards in Hosts",
        )
    return tuple(names[:NAMES_MAX])
