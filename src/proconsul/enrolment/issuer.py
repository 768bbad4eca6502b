"""Decides which datacenter invites a machine, grants it names and issues its tokens.

That is the primary, except that a branch does all three for itself. The primary also invites and grants for a
branch, so that it never depends on one, but it issues none of its tokens.

A branch's machines have local tokens. The primary itself serves the invitations and grants that are made
there, so that a hostile or lost branch can neither forge nor block them.

See docs/design/branches.md.
"""

from msgspec import structs

from proconsul.domain.base import GoStruct
from proconsul.domain.enrolment.invitations import RedeemRequest, RevokeInvitationRequest
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.options import DCSpecificRequest
from proconsul.server.context import ServerContext


def to_issuer[RequestT: GoStruct](context: ServerContext, request: RequestT) -> RequestT:
    """Routes a request to the primary, or keeps it in this branch."""
    identity = context.config.identity
    return _routed(
        request, identity.datacenter if context.is_branch else identity.primary_datacenter
    )


def to_named_issuer[AddressedT: (DCSpecificRequest, RevokeInvitationRequest)](
    context: ServerContext, request: AddressedT
) -> AddressedT:
    """Lets the named datacenter apply `to_issuer`, so that the centre reaches a branch's invitations."""
    is_addressed = request.datacenter not in ("", context.datacenter)
    return request if is_addressed else to_issuer(context, request)


def to_inviter(context: ServerContext, request: RedeemRequest) -> RedeemRequest:
    """Routes to the primary, unless this branch has made the invitation. No server sends one to a branch."""
    if context.is_branch and request.datacenter == context.datacenter:
        return request
    return _routed(request, context.config.identity.primary_datacenter)


def _routed[RequestT: GoStruct](request: RequestT, datacenter: str) -> RequestT:
    routed = structs.replace(request, datacenter=datacenter)
    return request if routed == request else routed


def is_other_branch(context: ServerContext, datacenter: str) -> bool:
    """Returns True for a branch to which this server does not belong."""
    return context.membership.roles.is_other_branch(datacenter, here=context.datacenter)


def check_target(context: ServerContext, datacenter: str) -> None:
    """Raises `PermissionDeniedError` if a branch is asked to manage another datacenter's machines."""
    if context.is_branch and datacenter != context.datacenter:
        raise PermissionDeniedError(
            f"{context.datacenter} is a branch, and manages only its own machines: run this in"
            f" {context.config.identity.primary_datacenter}"
        )
