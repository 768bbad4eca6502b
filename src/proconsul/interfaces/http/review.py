"""`POST /v1/internal/config/review`, which Consul does not have."""

from copy import replace
from typing import Any

import msgspec

from proconsul.domain.codec.json_view import json_struct
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.golang.weak_decode import WeakDecodeError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
from proconsul.domain.mesh.config_entries.opaque import to_delete
from proconsul.domain.mesh.config_entries.transaction import TransactionChange
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.domain.review.types import ReviewRequest, packed_changes
from proconsul.interfaces.http.api import HttpApi, too_large
from proconsul.interfaces.http.config import TRANSACTION_BYTES_MAX, decode_entry
from proconsul.interfaces.http.errors import HttpError, decode_errors, refused
from proconsul.interfaces.http.intentions import decode_intention
from proconsul.interfaces.http.query import ApiRequest
from proconsul.interfaces.http.shapes.mesh import ReviewedChanges
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.util.unsupported import names_other_tenant


async def review(api: HttpApi, req: ApiRequest) -> Response:
    """Returns the servers' refusal of some changes, or their remarks. It changes nothing."""
    if (size := len(req.request.body)) > TRANSACTION_BYTES_MAX:
        return too_large(size, TRANSACTION_BYTES_MAX)
    errors = ConfigEntryError, WeakDecodeError, msgspec.DecodeError, UnicodeError, RecursionError
    with decode_errors("Bad request: Request decoding failed", *errors):
        request = await api.decode(decode_review, req.request.body)
    request = replace(request, datacenter=api.datacenter(req), token=api.token(req))
    try:
        return api.json(req, json_struct(await api.agent.rpc(methods.CONFIG_ENTRY_REVIEW, request)))
    except UnknownMethodError:
        raise HttpError(
            501, "A server runs Consul or an older release, which reviews nothing"
        ) from None


def decode_review(body: bytes) -> ReviewRequest:
    """Decodes each change as its write does."""
    given = msgspec.json.decode(body, type=ReviewedChanges)
    entries = []
    intentions = []
    for change in given.changes:
        if (change.entry is None) == (change.intention is None):
            raise refused("each change must have either an Entry or an Intention")
        if change.op not in (ixn.UPSERT, ixn.DELETE) and (change.op != ixn.CREATE or change.entry):
            raise refused("Op must be upsert or delete, or create for an intention")
        if change.intention is not None:
            intentions.append(
                ixn.IntentionRequest(op=change.op, intention=_intention(change.intention))
            )
        else:
            entries.append(_entry_change(change.op, change.entry or {}))
    # No proxy obeys the kinds that we only store, so their deletion has no effect.
    known = [change for change in entries if change.kind in c.ENTRY_TYPES]
    return ReviewRequest(
        raw_entries=packed_changes(known), intentions=tuple(intentions), is_preview=given.is_preview
    )


def _entry_change(op: str, document: dict[str, Any]) -> TransactionChange:
    if op == c.DELETE:
        entry = to_delete(str(document.get("Kind", "")), str(document.get("Name", "")), 0)
        return TransactionChange(op, entry.KIND, entry.normalize().name)
    entry = decode_entry(msgspec.json.encode(document)).normalize()
    return TransactionChange(op, entry.KIND, entry.name, entry=entry)


def _intention(document: dict[str, Any]) -> ixn.Intention:
    """Commands write the source of a peer through its entry, so only the review takes one by itself."""
    peer = document.pop("SourcePeer", None)
    for side in "Source", "Destination":
        # Commands read `dc2/api` as a namespace and a name. The servers say how to write a site.
        if names_other_tenant(f"{side}NS", document.get(f"{side}NS")):
            name = document.get(f"{side}Name", "")
            document[f"{side}Name"] = f"{document.pop(f'{side}NS')}/{name}"
    row = decode_intention(msgspec.json.encode(document), may_name_sites=True)
    if row.permissions and row.action:
        raise refused("Action must be omitted if Permissions are specified")
    return replace(row, source_peer=str(peer)) if peer else row
