"""Keeps a member of the cluster from counting as another member.

Raft counts by ID, but connects by address. If a server has the former address of another member, it gets the
requests for both, and its votes and acknowledgements would count twice. Responses therefore carry the `ID` of
hashicorp/raft's `RPCHeader`. That library sends it since version 1.3.7, but does not check it.
"""

from collections.abc import Callable

from msgspec import Struct

from proconsul.util.errors import ProconsulError
from proconsul.wire.raft import AppendEntriesRequest, Configuration, RaftRequest, Suffrage


class WrongServerError(ProconsulError):
    """A connection has reached the wrong server. Close it, so that the address is looked up again."""


class RaftIdentity(Struct, frozen=True):
    """This server's ID and "ip:port", and a function that returns the latest configuration."""

    server_id: bytes = b""
    address: bytes | None = None
    members: Callable[[], Configuration] = Configuration

    def check_sender(self, request: RaftRequest) -> None:
        """Raises `WrongServerError` for a leader's request to itself, which would depose it."""
        if isinstance(request, AppendEntriesRequest) and request.leader == self.address:
            raise WrongServerError("the request is from this server itself")

    def check_responder(self, expected_id: str, responder_id: bytes) -> None:
        """Raises `WrongServerError` if another server has responded for `expected_id`.

        Older servers send no ID. A new server at a member's address would vote beside that member if it
        returned elsewhere, and two quorums need not overlap then. So it stands in only for one of two voters:
        the other needs it to change the configuration, and belongs to every quorum.
        """
        found = responder_id.decode("utf-8", "replace")
        if found in ("", expected_id):
            return
        servers = self.members().servers
        is_new = responder_id != self.server_id and all(peer.id != found for peer in servers)
        voters = sum(peer.suffrage == Suffrage.VOTER for peer in servers)
        is_listed_by_address = any(peer.id == peer.address == expected_id for peer in servers)
        if not (is_new and (voters == 2 or is_listed_by_address)):
            raise WrongServerError(f"server {found} responds at the address of {expected_id}")
