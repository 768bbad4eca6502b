"""Finds what would break a cluster's peerings under our servers, which trust a peer less.

See docs/design/peering.md.
"""

from collections.abc import Iterator
from ipaddress import ip_address

from proconsul.domain.catalog.types import CheckServiceNode
from proconsul.domain.errors import DomainError
from proconsul.domain.peering import resources
from proconsul.domain.peering.protobuf import to_message
from proconsul.domain.peering.trust import bundle_problem
from proconsul.domain.peering.types import Peering
from proconsul.migration.findings import Findings
from proconsul.peering.import_checks import Sender, read_instance
from proconsul.peering.import_plan import measure
from proconsul.peering.status.routes import read_gateway_rules, route_problem
from proconsul.proto.peer_resources_pb2 import Instance
from proconsul.settings.services import PeeringSettings
from proconsul.state.export_graph import unsafe_chains
from proconsul.state.tables import Tables
from proconsul.util.address import is_ip
from proconsul.util.gocase import go_lower
from proconsul.util.steps import run_to_completion


def check_peerings(findings: Findings) -> None:
    """Adds obstacles to `findings`, which must have the members, state and configuration."""
    store = findings.store
    config = findings.config
    peerings = [row for row in store.peerings.all().value if not row.has_ended]
    if not peerings:
        return
    is_dialed = not all(row.is_dialer for row in peerings)
    if is_dialed and config and config.server and not config.peering_port:
        findings.obstacles.append(
            "Peers could not dial this server: it needs ports.grpc_tls, connect.enabled and peering.enabled"
        )
    findings.obstacles += (
        f"The {problem}, so we would not export it: change its service-resolver"
        for _, problem in unsafe_chains(store.tables)
    )
    _check_routes(findings, peerings)
    bytes_max = (config.peering if config else PeeringSettings()).max_import_bytes
    own_domain = store.connect.trust_domain
    hosts = [server.address[0] for server in findings.members]
    is_on_loopback = any(is_ip(host) and ip_address(host).is_loopback for host in hosts)
    for name in (row.name for row in peerings):
        bundle = store.peerings.bundle(name).value
        if bundle and (problem := bundle_problem(bundle, {own_domain})):
            findings.obstacles.append(f"We would not trust the peer {name}, because {problem}")
        if catalog := store.tables.imported.get(go_lower(name)):
            sender = Sender(name, bundle.trust_domain if bundle else "", own_domain, is_on_loopback)
            findings.obstacles += _refused_imports(catalog, sender, bytes_max)


def _check_routes(findings: Findings, peerings: list[Peering]) -> None:
    gateways = run_to_completion(read_gateway_rules(findings.store))
    for peering in peerings:
        if problem := run_to_completion(route_problem(findings.store, peering, gateways)):
            messages = findings.obstacles if problem.severity.is_fault else findings.warnings
            messages.append(f"With the peer {peering.name}, {problem.reason}: {problem.advice}")


def _refused_imports(catalog: Tables, sender: Sender, bytes_max: int) -> Iterator[str]:
    """Gives the stored rows to the checks of our importer. Yields one problem for each service."""
    usage = run_to_completion(measure(catalog))
    if (
        len(catalog.service_names) > resources.SERVICES_MAX
        or usage.instances > resources.INSTANCES_MAX
    ):
        yield f"The peer {sender.name} exceeds our limits for imports: ask it to export less"
    if usage.memory_bytes > bytes_max:
        yield (
            f"The catalog of the peer {sender.name} counts {usage.memory_bytes} bytes: raise"
            " peering.max_import_bytes on the servers"
        )
    for instances in catalog.service_names.values():
        for node, key in instances:
            row = CheckServiceNode(catalog.nodes[node], catalog.services[node][key])
            name = row.service.service
            try:
                read_instance(to_message(row, Instance).SerializeToString(), name, sender)
            except DomainError as error:
                yield f"We would not import {name[:200]!a} from the peer {sender.name}: {error}"
                break
