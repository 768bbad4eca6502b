"""Decides where a machine may become an SSH entrance, which gets the certificates of all people with keys.

No invitation has this role by default. See docs/design/certificates.md.
"""

from proconsul.server.acl.entrances import check_support
from proconsul.server.context import ServerContext
from proconsul.util.refusal import Refusal


def check_entrance(context: ServerContext, datacenter: str, *, is_branch: bool) -> Refusal | None:
    """Returns why a datacenter cannot get an entrance, or None."""
    if is_branch:
        return Refusal(
            f"{datacenter} is a branch, and must not call as people, so it cannot have an SSH entrance."
            f" Set one up in a full member, from which people reach {datacenter} too"
        )
    return check_support(context)
