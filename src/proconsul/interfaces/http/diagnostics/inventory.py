"""Reports about all datacenters, which Consul lacks. docs/reference/http-federation.md describes them.

`routes` loads this module with the first request, since most agents never need it.
"""

from datetime import UTC, datetime
from functools import partial

from proconsul.diagnostics.calls.site_facts import Inventory
from proconsul.diagnostics.calls.situation import Loss
from proconsul.diagnostics.inventory import certificates as expiring
from proconsul.diagnostics.inventory.calls import calls as list_calls
from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.inventory.collector import collect
from proconsul.diagnostics.inventory.impact import impact as find_impact
from proconsul.diagnostics.inventory.protocols import inheriting_services
from proconsul.diagnostics.inventory.what_if import UnknownPartError
from proconsul.diagnostics.inventory.what_if import what_if as predict
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis.causes.requests import hide_something
from proconsul.domain.errors import PermissionDeniedError
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import refused, refusing
from proconsul.interfaces.http.json_body import report_as_rows
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.runtime.scheduler import budget_s
from proconsul.runtime.workers import compute


async def calls(api: HttpApi, req: ApiRequest) -> Response:
    """Lists which service calls which."""
    authorizer = await api.agent.access.authorizer(api.token(req))
    if not (authorizer.service_read_any() and authorizer.node_read_any()):
        raise PermissionDeniedError(
            'the token needs service_prefix "" { policy = "read" } and'
            ' node_prefix "" { policy = "read" }, or the same for some names'
        )
    async with api.inventories.slot():
        inventory = await _inventory(api, req, authorizer, with_servers=False)
        report = await compute(list_calls, inventory, req.first("service"))
    return api.json(req, report_as_rows(report))


async def protocols(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the services whose protocol follows the primary's config entries."""
    authorizer = await api.agent.access.authorizer(api.token(req))
    if not authorizer.service_read_any():
        raise PermissionDeniedError('the token needs service_prefix "" { policy = "read" }')
    async with api.inventories.slot():
        report = await inheriting_services(InventoryClient(api.agent.rpc, api.token(req)))
    return api.json(req, report_as_rows(report))


async def what_if(api: HttpApi, req: ApiRequest) -> Response:
    """Predicts the effects of a loss."""
    authorizer = await api.agent.access.require_operator_read(api.token(req))
    kinds = "datacenter", "server", "gateway", "link", "machine"
    loss = Loss(*(frozenset(req.params.get(kind, ())) for kind in kinds))
    if not any(loss):
        raise refused(
            "name the loss with ?datacenter=DC, ?server=DC/NODE, ?machine=DC/NODE, ?gateway=DC/NODE or"
            " ?link=DC/DC"
        )
    async with api.inventories.slot():
        inventory = await _inventory(api, req, authorizer, with_servers=True)
        with refusing(UnknownPartError):
            report = await compute(predict, inventory, loss)
    return api.json(req, report_as_rows(report))


async def impact(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the services and calls that depend on links between datacenters."""
    authorizer = await api.agent.access.require_operator_read(api.token(req))
    links = {link.partition("/")[::2] for link in req.first("links").split(",")}
    if not all(map(all, links)):
        raise refused("name pairs of datacenters, as in ?links=dc1/dc3,dc2/dc3")
    client = InventoryClient(api.agent.rpc, api.token(req))
    async with api.inventories.slot():
        inventory = await _inventory(api, req, authorizer, with_servers=False)
        known = {*inventory.datacenters, *(await client.last_known()).last_seen}
        if unknown := {name for link in links for name in link} - known:
            raise refused(f"the datacenter {min(unknown)} has never been reached")
        silent = {to for _, to in links if inventory.datacenters.get(to) is None}
        names = {name: (await client.last_known(name)).services or () for name in silent}
        report = await compute(find_impact, inventory, links, names)
    return api.json(req, report_as_rows(report))


async def certificates(api: HttpApi, req: ApiRequest) -> Response:
    """Lists what expires in all datacenters."""
    authorizer = await api.agent.access.require_operator_read(api.token(req))
    client = InventoryClient(api.agent.rpc, api.token(req))
    with_tokens = api.config.acl.enabled and authorizer.acl_read()
    found = await client.everywhere(partial(expiring.collect, client, with_tokens=with_tokens))
    if api.config.acl.enabled and not with_tokens:
        client.note_missing_rule(api.config.datacenter, 'acl = "read" to list tokens')
    primary = api.agent.settings.identity.primary_datacenter
    if client.unasked:  # This is a branch, which has its own root.
        primary = api.config.datacenter
    report = await compute(expiring.report, found, primary, client.gaps, datetime.now(UTC))
    return api.json(req, report_as_rows(report))


async def _inventory(
    api: HttpApi, req: ApiRequest, authorizer: Authorizer, *, with_servers: bool
) -> Inventory:
    client = InventoryClient(api.agent.rpc, api.token(req))
    datacenters = await collect(client, with_servers=with_servers)
    # The servers were asked only about the empty prefix, which does not show rules that deny a name.
    if not authorizer.reads_whole_catalog() and not hide_something(
        gap.cause for gap in client.gaps
    ):
        client.note_missing_rule(
            api.config.datacenter, "to read all services and nodes, without exceptions"
        )
    primary = api.agent.settings.identity.primary_datacenter
    default_allows = api.agent.core.acl.settings.allows_calls_by_default
    return Inventory(datacenters, primary, authorizer, default_allows, client.gaps, budget_s.get())
