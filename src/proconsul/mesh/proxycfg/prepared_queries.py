"""Executes the prepared queries of upstreams, and lets gateways keep to their results."""

import asyncio
from copy import replace

from msgspec import Struct

from proconsul.domain.catalog.types import NodeService
from proconsul.domain.errors import QueryNotFoundError, UnknownMethodError
from proconsul.domain.mesh.call.arrival import is_terminating, without_ignored_checks
from proconsul.domain.options import ServiceSpecificRequest
from proconsul.domain.queries.gateways import (
    InstanceLabels,
    gateway_choices,
    labels_of,
    reaches_only,
    subset_name,
)
from proconsul.domain.queries.types import (
    GatewaySubsetsRequest,
    PreparedQueryExecuteRequest,
    ServiceQuery,
)
from proconsul.mesh.envoy.registrations import endpoints_of
from proconsul.mesh.proxycfg.fetch import Instances, instances_from_rows
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.links import UNKNOWN_METHOD_S
from proconsul.mesh.proxycfg.queries import WAIT_NS, ProxyQuery
from proconsul.rpc import methods

POLL_S = 2.0
"""Prepared queries cannot block."""
KEPT_S = 300.0
"""A gateway serves a subset for one or two such periods after its leader has ceased to list it."""


class QuerySelection(Struct, frozen=True):
    """The instances that a prepared query has selected, and their labels."""

    instances: Instances
    labels: frozenset[InstanceLabels] = frozenset()
    ignores_labels: bool = False
    gateway_subset: str = ""
    is_subset_served: bool = False


async def prepared_query(
    query: ProxyQuery, name: str, datacenter: str, _after: frozenset[InstanceLabels] = frozenset()
) -> QuerySelection:
    """Returns the result of a prepared query. One that does not exist has no instances.

    Another value of `_after` starts another series of executions, whose first result comes immediately.
    """
    query.make_optional()
    await asyncio.sleep(0 if query.value is None else POLL_S)
    request = PreparedQueryExecuteRequest(
        datacenter=datacenter,
        query_id_or_name=name,
        connect=True,
        allow_stale=True,
        caller_datacenter=query.datacenter,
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
    return QuerySelection(
        instances=found,
        labels=labels_of(nodes),
        ignores_labels=bool(response.ignores_labels),
        gateway_subset=response.gateway_subset or "",
        is_subset_served=bool(response.is_subset_served),
    )


async def announced_subsets(
    query: ProxyQuery, node: str, gateway: str, gateway_id: str
) -> dict[str, ServiceQuery]:
    """Returns the conditions of the queries that other datacenters call, by the names of their subsets.

    A missing subset is kept for a while, because a new leader knows none at first.
    """
    query.make_optional()
    query.wait_ns = int(KEPT_S * 1e9) if query.deadlines else WAIT_NS
    request = GatewaySubsetsRequest(node=node, gateway=gateway, gateway_id=gateway_id)
    try:
        response = await query.next(methods.PREPARED_QUERY_SUBSETS, request, allow_stale=False)
    except UnknownMethodError:
        await asyncio.sleep(0 if query.value is None else UNKNOWN_METHOD_S)
        return query.value or {}
    announced = {subset_name(conditions): conditions for conditions in response.subsets or ()}
    now = asyncio.get_running_loop().time()
    earlier = query.value or {}
    ends = {name: query.deadlines.get(name, now + KEPT_S) for name in earlier.keys() - announced}
    query.deadlines = {name: end for name, end in ends.items() if now < end}
    return announced | {name: earlier[name] for name in ends if name in query.deadlines}


def subsets_by_service(
    inputs: ProxyInputs, node: str, gateway: NodeService
) -> dict[str, dict[str, ServiceQuery]]:
    """Returns the subsets that a gateway serves for prepared queries, by their service in lower case."""
    announced = inputs.get_section(
        "the prepared queries", announced_subsets, node, gateway.service, gateway.id
    )
    by_service: dict[str, dict[str, ServiceQuery]] = {}
    for name, conditions in sorted((announced or {}).items()):
        by_service.setdefault(conditions.service, {})[name] = conditions
    return by_service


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


def subset_to_call(
    inputs: ProxyInputs, name: str, datacenter: str, result: QuerySelection
) -> str | None:
    """Returns the subset by which mesh gateways keep to the query `name` of `datacenter`.

    It is "" for the whole service, and None if no name is safe.
    """
    if result.gateway_subset and result.is_subset_served:
        return result.gateway_subset
    if _selects_all(inputs, name, datacenter, result):
        return ""
    return result.gateway_subset or None  # Some of the gateways may know it.


def _selects_all(inputs: ProxyInputs, name: str, datacenter: str, result: QuerySelection) -> bool:
    found = result.instances
    choices = inputs.get(gateway_labels, found.service, found.datacenter)
    if not choices:
        return False
    if reaches_only(result.labels, choices):
        return True
    # The result may be older than a new instance, which must not interrupt the calls if it is selected.
    newer = inputs.get(prepared_query, name, datacenter, choices)
    return newer is not None and reaches_only(newer.labels, choices)
