"""The endpoint of `federation remove`, which Consul does not have."""

from msgspec.structs import asdict

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.inventory.references import RemovalReport, references_to
from proconsul.domain.federation.removal import RemovalRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.options import is_set
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def plan(api: HttpApi, req: ApiRequest) -> Response:
    """Reports what the removal of a datacenter would do."""
    return await _remove(api, req, dry_run=True)


async def remove(api: HttpApi, req: ApiRequest) -> Response:
    """Removes a datacenter from the federation, and keeps it out."""
    return await _remove(api, req)


async def undo(api: HttpApi, req: ApiRequest) -> Response:
    """Admits the name of a removed datacenter again."""
    return await _remove(api, req, is_undo=True)


async def _remove(
    api: HttpApi, req: ApiRequest, *, dry_run: bool = False, is_undo: bool = False
) -> Response:
    if req.has("dry-run"):
        raise bad_request("For a dry run, use GET without parameters")
    target = req.required_rest("Missing datacenter name").lower()
    request = RemovalRequest(
        token=api.token(req),
        target=target,
        dry_run=dry_run,
        undo=is_undo,
        force=is_set(req, "force"),
        keep_connections=is_set(req, "keep-connections"),
    )
    removal = await api.agent.rpc(methods.FEDERATION_REMOVE, request)
    if removal.refusal:
        raise HttpError(409, removal.refusal)
    client = InventoryClient(api.agent.rpc, request.token)
    deleted = set(removal.tokens)
    found = [] if request.undo else await references_to(client, target)
    references = [row for row in found if row.name not in deleted]
    return api.json(req, RemovalReport(**asdict(removal), references=references, gaps=client.gaps))
