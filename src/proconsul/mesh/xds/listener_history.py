"""Remembers which filter chains one Envoy has, also across restarts of the agent (docs/design/envoy.md).

Versions are opaque in xDS, and Envoy sends them back when it reconnects. So the version of a listener carries
its compressed record, like a session ticket of TLS. The state thereby lasts exactly as long as the
connections that it protects. A forged ticket changes only what its sender gets back.
"""

import re
import zlib
from base64 import b64decode, b64encode
from collections.abc import Mapping
from copy import replace
from typing import NamedTuple

from msgspec import msgpack

from proconsul.mesh.envoy.callees import without_callees
from proconsul.mesh.envoy.resources import XdsResource
from proconsul.mesh.xds.retirement import ListenerRecord, next_listener
from proconsul.mesh.xds.subscriptions import DeltaRequest, DeltaResponse

TICKETS_BYTES_MAX = 2 << 20
"""The limit for the tickets in the versions of one Envoy, which must fit into one request."""
RECORDS_BYTES_MAX = 12 << 20
"""The limit for the tickets that one Envoy presents, after decompression."""
_VERSION = re.compile(r"(\w+)\.([1-9][0-9]{0,8})\.(.+)")
_INBOUND = "!"
"""It ends the version of a listener that enforces intentions."""


def inbound_listeners(versions: Mapping[str, str]) -> tuple[str, ...]:
    """Returns the names of the listeners that enforce intentions, from the versions that an Envoy has."""
    return tuple(name for name, version in versions.items() if version.endswith(_INBOUND))


class _Ticket(NamedTuple):
    record_bytes: int
    compressed: str


class ListenerHistory:
    """Rewrites the requests and responses for listeners on one stream.

    `Subscriptions` sees neither tickets nor retired chains.
    """

    def __init__(self) -> None:
        self._accepted: dict[str, _Ticket] = {}
        self._offered: dict[str, _Ticket] = {}
        self._response: DeltaResponse | None = None
        """The response in flight, before it was rewritten."""
        self._has_matcher = False
        """True if that response selects filter chains by name, which an old Envoy may refuse."""
        self._refused: dict[str, str] = {}
        """The versions that are sent as they were built, by the name of their listener."""
        self._is_resumed = False
        self.size = 0
        """The bytes of the tickets that the peer has presented."""

    def receive(self, request: DeltaRequest) -> DeltaRequest:
        """Notes tickets and acknowledgements. Returns the request for `Subscriptions`."""
        if not self._is_resumed:
            self._is_resumed = True
            return replace(request, initial_versions=self._resume(request.initial_versions))
        response = self._response
        if response is None or request.nonce != response.nonce:
            return request
        self._response = None
        for name in response.removed:
            self._accepted.pop(name, None)
            self._refused.pop(name, None)
        if request.error is not None:
            return replace(request, repeated=self._give_up(response))
        for resource in response.resources:
            self._accepted.pop(resource.name, None)
        self._accepted |= self._offered
        return request

    def _resume(self, versions: Mapping[str, str]) -> dict[str, str]:
        plain = {name: version.removesuffix(_INBOUND) for name, version in versions.items()}
        free_bytes = RECORDS_BYTES_MAX
        for name, version in plain.items():
            if match := _VERSION.fullmatch(version):
                plain[name] = match[1]
                ticket = _Ticket(int(match[2]), match[3])
                if ticket.record_bytes <= free_bytes:
                    free_bytes -= ticket.record_bytes
                    self._accepted[name] = ticket
                    self.size += len(version)
        return plain

    def _give_up(self, response: DeltaResponse) -> tuple[str, ...]:
        """Returns the listener that Envoy may have refused for its retired chains, as a last resort.

        New intentions matter more than open connections.
        """
        match response.resources:
            case [resource] if resource.fallback is None and self._has_matcher:
                self._refused[resource.name] = resource.version
                return (resource.name,)
        return ()

    def work_bytes(self, response: DeltaResponse) -> int:
        """Returns how many bytes `rewrite` has to process."""
        tickets = filter(None, (self._accepted.get(row.name) for row in response.resources))
        earlier_bytes = sum(ticket.record_bytes for ticket in tickets)
        return earlier_bytes + sum(len(resource.body) for resource in response.resources)

    def rewrite(self, response: DeltaResponse, now: int) -> tuple[DeltaResponse, list[str]]:
        """Returns the response to send, and warnings. It may run on a thread. `now` is in Unix seconds."""
        resources: list[XdsResource] = []
        warnings: list[str] = []
        self._response = None
        self._offered = {}
        self._has_matcher = False
        free_bytes = TICKETS_BYTES_MAX - sum(len(row.compressed) for row in self._accepted.values())
        for resource in response.resources:
            try:
                update = next_listener(resource.body, self._previous(resource), now)
            except ValueError as error:
                warnings.append(f"{resource.name}: a change closes its connections, as {error}")
                resources.append(replace(resource, body=without_callees(resource.body)))
                continue
            ticket = self._offered[resource.name] = _seal(update.record)
            self._has_matcher |= update.has_matcher
            free_bytes -= len(ticket.compressed)
            suffix = f".{ticket.record_bytes}.{ticket.compressed}" if free_bytes >= 0 else ""
            suffix += _INBOUND if update.record.admitted else ""
            resources.append(replace(resource, body=update.body, version=resource.version + suffix))
            warnings += (f"{resource.name}: {warning}" for warning in update.warnings)
        if free_bytes < 0:
            warnings.append("sizes are so large that a change after a reconnect closes connections")
        self._response = response
        return replace(response, resources=tuple(resources)), warnings

    def _previous(self, resource: XdsResource) -> ListenerRecord | None:
        if self._refused.get(resource.name) == resource.version:
            raise ValueError("Envoy has refused it")
        ticket = self._accepted.get(resource.name)
        return _open(ticket) if ticket else None


def _seal(record: ListenerRecord) -> _Ticket:
    encoded = msgpack.encode(record)
    return _Ticket(len(encoded), b64encode(zlib.compress(encoded, 3)).decode())


def _open(ticket: _Ticket) -> ListenerRecord | None:
    """Returns None for a ticket that this release has not written."""
    try:
        encoded = zlib.decompressobj().decompress(b64decode(ticket.compressed), ticket.record_bytes)
        return msgpack.decode(encoded, type=ListenerRecord)
    except ValueError, zlib.error, RecursionError:
        return None
