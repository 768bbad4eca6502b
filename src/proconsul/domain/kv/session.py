"""Sessions (`agent/structs/structs.go`)."""

from typing import Annotated

from proconsul.domain.base import GoStruct, Int64, Uint64
from proconsul.domain.fields import Tag
from proconsul.domain.options import QueryMeta, QueryOptions, WriteRequest
from proconsul.util.refusal import Refusal

SESSION_CREATE = "create"
SESSION_DESTROY = "destroy"
BEHAVIOR_RELEASE = "release"
BEHAVIOR_DELETE = "delete"


_ID_LENGTH = 36
_ID_HYPHENS = 4
_ID_CHARS = "0123456789abcdefABCDEF-"


def id_problem(session_id: str, lookup: str = "failed session lookup") -> Refusal | None:
    """Returns Consul's error for an ID that is not a UUID; None if it is one."""
    size = len(session_id.encode("utf-8", "surrogateescape"))
    hyphens = session_id.count("-")
    problem = ""
    if size != _ID_LENGTH:
        problem = f"UUID must be {_ID_LENGTH} characters"
    elif hyphens > _ID_HYPHENS:
        problem = f'UUID should have maximum of {_ID_HYPHENS} "-"; got {hyphens}'
    elif hyphens % 2:
        problem = "Input (without hyphens) must be even length"
    elif rest := session_id.lstrip(_ID_CHARS):
        problem = f"Invalid UUID: encoding/hex: invalid byte: U+{ord(rest[0]):04X} '{rest[0]}'"
    return Refusal(f"{lookup}: index error: {problem}") if problem else None


class ServiceCheck(GoStruct, frozen=True, gc=False):
    id: str = ""
    namespace: str = ""


class Session(GoStruct, frozen=True, gc=False):
    """A session connects a client's locks with the health of checks."""

    id: str = ""
    name: str = ""
    node: str = ""
    lock_delay_ns: Int64 = 0
    behavior: str = ""
    ttl: str = ""
    node_checks: list[str] | None = None
    service_checks: list[ServiceCheck] | None = None
    checks: Annotated[list[str] | None, Tag.OMIT_EMPTY] = None
    create_index: Uint64 = 0
    modify_index: Uint64 = 0

    def check_ids(self) -> list[str]:
        """Returns the checks whose failure ends the session, each once."""
        of_services = (check.id for check in self.service_checks or ())
        return list(dict.fromkeys((*(self.checks or ()), *(self.node_checks or ()), *of_services)))


class SessionRequest(WriteRequest, frozen=True, gc=False):
    datacenter: str = ""
    op: str = ""
    session: Session = Session()


class SessionSpecificRequest(QueryOptions, frozen=True, gc=False):
    datacenter: str = ""
    session_id: str = ""
    session: str = ""


class IndexedSessions(QueryMeta, frozen=True, gc=False):
    sessions: list[Session] | None = None
