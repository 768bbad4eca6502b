"""Finds the datacenters in which API gateways run, and fetches their summaries.

Branches are not searched, since they could claim any host. Servers of Consul have no summary.
"""

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.inventory.rows import is_absence
from proconsul.domain.catalog.types import API_GATEWAY
from proconsul.domain.diagnosis.causes import requests
from proconsul.domain.diagnosis.edge_summary import EdgeQuery, EdgeSummary, UrlRequest
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.options import ServiceDumpRequest
from proconsul.rpc import methods


async def fetch_summaries(
    client: InventoryClient, first: str, *, with_others: bool, request: UrlRequest | None = None
) -> dict[str, EdgeSummary]:
    """Returns the summary of the datacenter `first`, and then of the others that have an instance.

    Entries are replicated, so the others are asked only if `first` knows a gateway. Branches are not
    asked, because they could claim any host. Raises `FAILURES` if `first` fails. The failures of
    others are in `client.gaps`.
    """

    async def has_instances(datacenter: str) -> bool:
        query = ServiceDumpRequest(
            datacenter=datacenter, service_kind=API_GATEWAY, use_service_kind=True
        )
        dump = await client.call(methods.INTERNAL_SERVICE_DUMP, query)
        return bool(dump.nodes or dump.is_filtered)

    async def describe(datacenter: str) -> EdgeSummary:
        query = EdgeQuery(datacenter=datacenter, request=request)
        return await client.call(methods.EDGE_DESCRIBE, query)

    async def describe_if_present(datacenter: str) -> EdgeSummary | None:
        if datacenter in client.branches or not await has_instances(datacenter):
            return None
        return await describe(datacenter)

    try:
        summaries = {first: await describe(first)}
    except UnknownMethodError:
        if request or await has_instances(first):
            reason = f"The servers of {first} cannot describe API gateways."
            finding = requests.LISTING_UNSUPPORTED.found(reason, datacenter=first)
            client.gaps.append(FindingRow.of(finding))
        return {}
    if with_others and (names := {gateway.name for gateway in summaries[first].gateways}):
        others = await client.everywhere(describe_if_present, skipped=first)
        summaries |= {name: summary for name, summary in others.items() if summary}
        client.gaps = [gap for gap in client.gaps if await _may_run(client, gap, names)]
    return summaries


async def _may_run(client: InventoryClient, gap: FindingRow, gateways: set[str]) -> bool:
    """Returns False if the datacenter of a gap had none of the gateways when it last responded."""
    if gap.datacenter in client.branches:
        return False
    if gap.cause != requests.LISTING_FAILS.code and not is_absence(gap):
        return True  # It has responded, and the token may not see its last names either.
    if (services := (await client.last_known(gap.datacenter)).services) is None:
        return not is_absence(gap)
    return not gateways.isdisjoint(services)
