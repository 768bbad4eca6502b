"""Executes the prepared queries of upstreams, and checks that mesh gateways keep to their results."""

import asyncio
from copy import replace

from msgspec import Struct

from proconsul.domain.errors import QueryNotFoundError
from proconsul.domain.mesh.rules import is_terminating, without_ignored_checks
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.domain.queries.gateways import (
    InstanceLabels,
    gateway_choices,
    labels_of,
    reaches_only,
)
from proconsul.domain.queries.types import PreparedQueryExecuteRequest
from proconsul.mesh.envoy.registrations import endpoints_of
from proconsul.mesh.proxycfg.fetch import Instances, instances_from_rows
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import WAIT_NS, ProxyQuery
from proconsul.rpc import methods

POLL_S = 2.0
"""Prepared queries cannot block."""


class QuerySelection(Struct, frozen=True):
    """The instances that a prepared query has selected, and their labels."""

    instances: Instances
    labels: frozenset[InstanceLabels] = frozenset()
    ignores_labels: bool = False


async def prepared_query(
    query: ProxyQuery, name: str, datacenter: str, _after: frozenset[InstanceLabels] = frozenset()
) -> QuerySelection:
    """Returns the result of a prepared query. One that does not exist has no instances.

    Another value of `_after` starts another series of executions, whose first result comes immediately.
    """
    query.make_optional()
    await asyncio.sleep(0 if query.value is None else POLL_S)
    request = PreparedQueryExecuteRequest(
        datacenter=datacenter, query_id_or_name=name, connect=True, allow_stale=True
    )
    try:
        response = await query.call(methods.PREPARED_QUERY_EXECUTE, request)
    except QueryNotFoundError:
        return QuerySelection(Instances(name, datacenter))
    nodes = without_ignored_checks(response.nodes or ())
    if nodes and (peer := nodes[0].service.peer_name):
        return QuerySelection(
            Instances(response.service, "", endpoints_of(nodes, wan=True), peer=peer)
        )
    found = instances_from_rows(query, response.service, response.datacenter, nodes)
    return QuerySelection(found, labels_of(nodes), bool(response.ignores_labels))


async def gateway_labels(
    query: ProxyQuery, service: str, datacenter: str
) -> frozenset[InstanceLabels]:
    """Returns the labels of the instances among which the mesh gateways of a datacenter choose."""
    request = ServiceSpecificRequest(datacenter=datacenter, service_name=service, connect=True)
    proxies = (await query.next(methods.HEALTH_SERVICE_NODES, request)).nodes or ()
    if not any(map(is_terminating, proxies)):
        query.wait_ns = WAIT_NS
        return gateway_choices(proxies, ())
    query.wait_ns = int(POLL_S * 1e9)  # The instances behind it do not end the wait.
    plain = replace(request, connect=False, allow_stale=True)
    behind = (await query.call(methods.HEALTH_SERVICE_NODES, plain)).nodes or ()
    return gateway_choices(proxies, behind)


def is_safe_through_gateways(
    inputs: ProxyInputs, name: str, datacenter: str, result: QuerySelection
) -> bool:
    """Returns True if mesh gateways lead only to instances that the query `name` of `datacenter` selects."""
    if result.ignores_labels:
        return True
    found = result.instances
    choices = inputs.get(gateway_labels, found.service, found.datacenter)
    if not choices:
        return False
    if reaches_only(result.labels, choices):
        return True
    # The result may be older than a new instance, which must not interrupt the calls if it is selected.
    newer = inputs.get(prepared_query, name, datacenter, choices)
    return newer is not None and reaches_only(newer.labels, choices)
