"""Decides what becomes of a branch's request in another datacenter. The rules take values only."""

from typing import Any

from msgspec.structs import replace

from proconsul.domain.errors import PermissionDeniedError
from proconsul.rpc.table import BranchAccess, Method


def refusal(branch: str, action: str, primary: str = "") -> PermissionDeniedError:
    """Returns the error for an action such as "call KVS.Get", with the remedy for a user in the branch."""
    example = f", such as {primary}" if primary else ""
    return PermissionDeniedError(
        f"{branch} is a branch, and no token lets it {action} in another datacenter:"
        f" run this at a full member of the federation{example}"
    )


def misdirected_write(branch: str) -> PermissionDeniedError:
    """Returns the error for a write that names a branch, but would be made in another datacenter.

    Commands such as `acl token update` would write back what they have just read from the branch.
    """
    return PermissionDeniedError(
        f"{branch} is a branch, and this write would not be made there: omit the datacenter,"
        " or for one of its local tokens, run this in the branch"
    )


def access_of(method: Method, branch: str) -> BranchAccess:
    """Returns what the method allows to a branch. Raises `PermissionDeniedError` if that is nothing."""
    if method.branch is None:
        raise refusal(branch, f"call {method.name}")
    return method.branch


def confined_request(method: Method, request: Any, branch: str) -> Any:
    """Returns the request without its token. Raises `PermissionDeniedError` if a branch may not make it."""
    access = access_of(method, branch)
    if access.subject is not None and access.subject(request) != branch:
        raise refusal(branch, f"call {method.name} for anybody but itself")
    if getattr(request, "filter", ""):  # it would test the fields that the response leaves out
        raise refusal(branch, "evaluate a filter")
    if getattr(request, "peer_name", None):
        raise refusal(branch, "read the services of a peer")
    return replace(request, token="") if getattr(request, "token", "") else request


def check_outgoing(method: Method, branch: str, primary: str, *, is_own: bool) -> None:
    """Raises `PermissionDeniedError` unless a server of the branch may send the method elsewhere.

    `is_own` is False if it would do so for a user or an agent. The other side sees only the server's
    certificate, and would give any such caller what replication gets.
    """
    if method.branch is None or not (is_own or method.branch.is_public):
        raise refusal(branch, f"call {method.name}", primary)
