"""The points at which a feature takes part in the routing of calls. Its `Subsystem` supplies them."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from msgspec import Struct

from proconsul.rpc.from_branch.gate import BranchLimits
from proconsul.rpc.table import Endpoint, Method

type Send = Callable[[Any], Awaitable[bytes]]
"""Sends a request, and returns the encoded response."""


class CallHooks(Struct, frozen=True):
    """The hooks of one feature, in the order of a call. A hook refuses a call by raising `DomainError`."""

    branch_limits: BranchLimits | None = None
    """Identifies and confines the calls of branches. A server starts only if exactly one feature has it."""
    check: Callable[[Method, Any], None] | None = None
    """Sees each request before it is routed, but not those of branches, which could learn from a refusal."""
    check_redirect: Callable[[str], None] | None = None
    """Sees the name of a third datacenter in a write that is redirected to the primary, and may refuse it."""
    resolve: Callable[[Method, str], Endpoint | None] | None = None
    """Returns the endpoint that answers here if the request names a group in place of a datacenter."""
    substitute: Callable[[Method, bool], Endpoint | None] | None = None
    """Returns the endpoint that answers here in place of another datacenter, or None to send the call.
    The flag is True if the server itself needs the call, and not its agent or a user."""
    check_remote_write: Callable[[str, Any], None] | None = None
    """Sees the datacenter and the request of a write before it is sent there."""
    adapt_write: Callable[[str, Any], Any] | None = None
    """Returns a forwarded write in the form that the servers of a datacenter, even this one, accept."""
    senders: Mapping[Method, Callable[[Any, Send], Awaitable[bytes]]] = {}
    """Each wraps the requests of `call_datacenter` to the primary, and returns the plain response."""
    encoders: Mapping[Method, Callable[[Any, list[bytes], str], Awaitable[list[bytes]]]] = {}
    """`(request, parts, branch)` rewrites the encoded response of this server for the network."""
