"""Authorizes the requests that an SSH entrance makes about one person."""

from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.removed_people import ssh_access_of
from proconsul.server.acl.entrances import require_entrance
from proconsul.server.context import ServerContext


def require_visitor(
    context: ServerContext, secret: str, person: str
) -> tuple[ListedMachine, SshAccess]:
    """Returns the entrance that has this token, in any full member, and the person's access.

    Raises `PermissionDeniedError` for any other token, and for a person who may not enter.
    """
    entrance = require_entrance(context, secret, anywhere=True)
    access = ssh_access_of(context.membership.refresh(), person)
    if access is None or access.has_expired(context.unix_ns() / 1e9):
        raise PermissionDeniedError("this person has no access by SSH")
    return entrance, access
