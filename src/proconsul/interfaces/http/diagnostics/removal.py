"""The endpoint of `federation remove`, which Consul does not have."""

from __future__ import annotations

from msgspec.structs import asdict

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.diagnostics.inventory.references import RemovalReport, references_to
from proconsul.domain.federation.removal import RemovalRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods


async def remove(api: HttpApi, req: ApiRequest) -> Response:
    """/v1/operator/federation/remove/:dc: GET is a dry run, PUT removes, and DELETE undoes the removal."""
    if req.has("dry-run"):
        raise bad_request("For a dry run, use GET without parameters")
    target = req.required_rest("Missing datacenter name").lower()
    verb = req.request.method
    request = RemovalRequest(
        token=api.token(req),
        target=target,
        dry_run=verb not in {"PUT", "DELETE"},
        undo=verb == "DELETE",
        force=req.has("force") and req.first("force") in ("", "1", "true"),
    )
    removal = await api.agent.rpc(methods.FEDERATION_REMOVE, request)
    if removal.refusal:
        raise HttpError(409, removal.refusal)
    client = InventoryClient(api.agent.rpc, request.token)
    deleted = set(removal.tokens)
    found = [] if request.undo else await references_to(client, target)
    references = [row for row in found if row.name not in deleted]
    return api.json(req, RemovalReport(**asdict(removal), references=references, gaps=client.gaps))
