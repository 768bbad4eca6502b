"""`/v1/operator/federation/invitations`. The primary answers, or a branch for its own."""

import msgspec

from proconsul.domain.base import GoStruct
from proconsul.domain.enrolment.invitations import (
    CreatedInvitation,
    InviteRequest,
    RevokeInvitationRequest,
    describe_site,
)
from proconsul.domain.errors import DomainError
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.errors import HttpError, bad_request
from proconsul.interfaces.http.query import ApiRequest
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.util.goduration import parse_duration_ns

BODY_BYTES_MAX = 8192


class InvitationOptions(GoStruct, frozen=True, gc=False, forbid_unknown_fields=True):
    """The body that creates an invitation."""

    datacenter: str
    roles: tuple[str, ...] = ()
    uses: int | None = None
    servers: int | None = None
    ttl: str | None = None
    services: tuple[str, ...] = ()
    spoke: bool = False
    branch: bool = False
    full: bool = False
    outbound_only: bool = False
    often_offline: bool = False
    retire_after: str | None = None
    replaces: str = ""
    device_networks: tuple[str, ...] = ()


def _optional_ns(duration: str | None) -> int | None:
    return None if duration is None else parse_duration_ns(duration)


async def create(api: HttpApi, req: ApiRequest) -> Response:
    """Creates an invitation. No other response contains its line."""
    if len(req.request.body) > BODY_BYTES_MAX:
        raise HttpError(413, f"The request may have at most {BODY_BYTES_MAX} bytes")
    try:
        body = msgspec.json.decode(req.request.body, type=InvitationOptions)
        request = InviteRequest(
            target=body.datacenter,
            roles=body.roles,
            uses=body.uses,
            servers=body.servers,
            services=body.services,
            replaces=body.replaces,
            device_networks=body.device_networks,
            spoke=body.spoke,
            branch=body.branch,
            full=body.full,
            outbound_only=body.outbound_only,
            often_offline=body.often_offline,
            retire_after_ns=_optional_ns(body.retire_after),
            ttl_ns=_optional_ns(body.ttl),
            **api.write_options(req),
        )
        request.validate()
    except (msgspec.DecodeError, ValueError, DomainError) as error:
        raise bad_request(f"Invalid invitation: {error}") from None
    created = await api.agent.rpc(methods.INVITATION_CREATE, request)
    summary = msgspec.structs.asdict(created.invitation)
    invitation = CreatedInvitation(
        **summary,
        line=created.line,
        warnings=created.warnings,
        new=created.new,
        trust=created.trust,
        declared=created.declared,
        description=describe_site(body.datacenter, created.trust, is_new=created.new),
    )
    return api.json(req, invitation)


async def list_all(api: HttpApi, req: ApiRequest) -> Response:
    """Lists the invitations."""
    request = DCSpecificRequest(**api.write_options(req))
    out = await api.agent.rpc(methods.INVITATION_LIST, request)
    return api.json(req, msgspec.to_builtins(out.invitations))


async def revoke(api: HttpApi, req: ApiRequest) -> Response:
    """Revokes an invitation."""
    request = RevokeInvitationRequest(id=req.rest, **api.write_options(req))
    if not await api.agent.rpc(methods.INVITATION_REVOKE, request):
        raise HttpError(
            404, "No invitation has this ID: `proconsul federation invitations` lists them"
        )
    return api.json(req, True)
