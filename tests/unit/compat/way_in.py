"""Lists the names on the wire by which a hub reaches SSH at a site (docs/how-to/upgrading.md, ADR 76).

`way_in.txt` has those of the oldest reachable release. To write it, run this file with that release's `src`
in `PYTHONPATH`. Only the outer fields of messages are listed: `stored_schema` freezes the rows inside them.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from msgspec import Struct, structs

from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.enrolment import invitations
from proconsul.federation.membership.protocol import Hello, Interest, Update
from proconsul.federation.membership.summary import BUCKETS
from proconsul.mesh.splicer import protocol as tunnel
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.methods import METHODS

FILE = Path(__file__).with_suffix(".txt")
CALLS = (
    "AgentCA.Progress",
    "AgentCA.Readmit",
    "AgentCA.SignIntermediate",
    "Branch.AnonymousToken",
    "Branch.ConfigEntries",
    "Branch.Generation",
    "Branch.Intentions",
    "Branch.Policies",
    "Branch.PolicyList",
    "Branch.Roles",
    "Branch.TokenList",
    "Branch.Tokens",
    "Catalog.BranchLookup",
    "ConnectCA.Anchors",
    "ConnectCA.Roots",
    "Enrolment.Roots",
    "Federation.Roles",
    "FederationState.List",
    "Health.ServiceNodes",
    "Invitation.Redeem",
    "Status.Leader",
    "Status.Ping",
)
_PURPOSES = (Purpose.RPC_MULTI, Purpose.MEMBERSHIP, Purpose.ENROLMENT)
_UNREAD = {"has_tree"}
"""The fields that the release sends, but does not read."""


def _fields(message: type) -> list[str]:
    is_struct = isinstance(message, type) and issubclass(message, Struct)
    fields = structs.fields(message) if is_struct else ()
    return [field.encode_name for field in fields if field.name not in _UNREAD]


def current() -> Iterator[tuple[str, list[str]]]:
    """Yields each part with the names that it consists of."""
    for name in filter(METHODS.__contains__, CALLS):
        method = METHODS[name]
        yield f"{name} callers", [method.access.name, *(["BRANCH"] if method.branch else [])]
        yield f"{name} request", _fields(method.request)
        yield f"{name} response", _fields(method.response)
    for message in Hello, Update, Interest:
        yield f"membership {message.__name__}", _fields(message)
    yield "membership buckets", [str(BUCKETS)]
    positions = enumerate(_fields(invitations.InvitationLine))
    yield "invitation", [invitations.LINE_PREFIX, *(f"{at}={name}" for at, name in positions)]
    yield "ALPN", [purpose.alpn for purpose in _PURPOSES]
    constants = (item for item in vars(tunnel).items() if item[0].isupper())
    yield "tunnel", [f"{name}={value!r}" for name, value in constants]
    yield "capabilities", [f"{each.value:#x}" for each in THIS_BUILD.capabilities]


def frozen() -> dict[str, list[str]]:
    """Returns the parts in `FILE`."""
    lines = (line.partition(":") for line in FILE.read_text().splitlines())
    return {part: names.split() for part, _, names in lines}


if __name__ == "__main__":
    FILE.write_text("".join(f"{part}: {' '.join(names)}\n" for part, names in current() if names))
