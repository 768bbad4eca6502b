"""Answers queries that Serf nodes send each other without involving the application (`internal_query.go`).

Their names begin with `_serf_`: ping (its ack is the response), conflict, and four for gossip keys.
"""

from base64 import b64encode
from typing import TYPE_CHECKING, Final

import msgspec

from proconsul.gossip.core.serf.config import SerfError
from proconsul.gossip.core.serf.events import KeysChanged, QueryEvent
from proconsul.gossip.core.serf.queries import Queries
from proconsul.util.errors import ProconsulError, WireError
from proconsul.wire import serf as wire
from proconsul.wire.memberlist_crypto import Keyring
from proconsul.wire.serf_decode import decode_key_request

if TYPE_CHECKING:
    from proconsul.gossip.core.serf.node import SerfNode

PREFIX: Final = "_serf_"
_NO_KEYRING = "No keyring to modify (encryption not enabled)"


class InternalQueries:
    """Answers internal queries. `keyring` is None without encryption."""

    def __init__(self, node: SerfNode, queries: Queries, keyring: Keyring | None) -> None:
        self._node = node
        self._queries = queries
        self._keyring = keyring

    def handle(self, event: QueryEvent) -> None:
        """Answers `event`, whose name begins with `PREFIX`."""
        match event.name.removeprefix(PREFIX):
            case "ping":
                pass
            case "conflict":
                self._conflict(event)
            case "list-keys":
                self._list_keys(event)
            case "install-key" | "use-key" | "remove-key" as operation:
                self._change_keys(operation, event)
            case name:
                self._node.log.warning("unhandled internal query %r", name)

    def _conflict(self, event: QueryEvent) -> None:
        """Answers with the address at which we know the node. The node itself does not vote."""
        node = event.payload.decode("utf-8", "surrogateescape")
        if node == self._node.config.node_name:
            return
        member = self._node.roster.get(node)
        response = None
        if member is not None and member.address[0]:
            response = wire.WireMember(
                name=member.name,
                address=member.address,
                tags=dict(member.tags),
                status=member.status,
                protocol=(member.protocol_min, member.protocol_max, member.protocol_cur),
                delegate=(member.delegate_min, member.delegate_max, member.delegate_cur),
            )
        self._queries.respond(event, wire.encode_conflict_response(response))

    def _change_keys(self, operation: str, event: QueryEvent) -> None:
        keyring = self._keyring
        if keyring is None:
            self._respond(event, wire.KeyResponse(False, _NO_KEYRING))
            return
        self._node.log.info("Received %s query", operation)
        change = {"install-key": keyring.add, "use-key": keyring.use}.get(operation, keyring.remove)
        try:
            change(decode_key_request(event.payload))
        except WireError as error:
            self._node.log.error("malformed key request: %s", error)
            self._respond(event, wire.KeyResponse(False))
        except (ProconsulError, ValueError) as error:
            self._node.log.error("failed to %s: %s", operation, error)
            self._respond(event, wire.KeyResponse(False, str(error)))
        else:
            if self._node.config.save_keyring is None:
                self._respond(event, wire.KeyResponse(True))
            else:
                self._node.emit(KeysChanged(event))

    def _list_keys(self, event: QueryEvent) -> None:
        if self._keyring is None:
            message = "Keyring is empty (encryption not enabled)"
            self._respond(event, wire.KeyResponse(False, message))
            return
        self._node.log.info("Received list-keys query")
        keys = tuple(b64encode(key).decode() for key in self._keyring.keys)
        response = wire.KeyResponse(True, "", keys, keys[0])
        for count in range(len(keys) - 1, -1, -1):
            if self._queries.response_fits(event, wire.encode_key_response(response)):
                break
            response = msgspec.structs.replace(
                response,
                keys=keys[:count],
                message=f"truncated key list response, showing first {count} of {len(keys)} keys",
            )
        if response.message:
            self._node.log.warning("%s", response.message)
        self._respond(event, response)

    def _respond(self, event: QueryEvent, response: wire.KeyResponse) -> None:
        try:
            self._queries.respond(event, wire.encode_key_response(response))
        except SerfError as error:
            self._node.log.error("failed to respond to key query: %s", error)
