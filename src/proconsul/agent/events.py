"""User events: how they travel, and the last ones that this agent has received (`agent/user_event.go`).

An event travels in gossip as msgpack under the name `consul:event:<name>`. Each agent decides by
the event's filters whether it is meant.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from copy import replace

import msgspec
from msgspec import Raw, field

from proconsul.domain.api.events import event_index
from proconsul.domain.base import NIL, GoStruct, bytes_of, decode, encode, raw_bytes
from proconsul.domain.catalog.types import NodeService
from proconsul.domain.errors import DomainError
from proconsul.domain.golang.regexp import (
    RegexpError,
    compile_regexp,
)
from proconsul.domain.operator.types import USER_EVENT_PREFIX
from proconsul.gossip.core.serf import UserEvent as GossipEvent
from proconsul.runtime.scheduler import start_steps
from proconsul.util.errors import WireError
from proconsul.util.steps import Steps

log = logging.getLogger("proconsul.agent")

EVENTS_MAX = 256
WAITING_MAX = 1024
"""How many events may wait while the filters of an earlier one are applied."""
_FILTER_SIZE_MAX = 1536
"""The limit for the size of each regular expression of an event, which every agent compiles."""
VERSION_MAX = 1
REMOTE_EXEC = "_rexec"


class FiredEvent(GoStruct, frozen=True, omit_defaults=True):
    """One event."""

    id: str = field(default="", name="ID")
    name: str = field(default="", name="n")
    node_filter: str = field(default="", name="nf")
    raw_payload: Raw = field(default=NIL, name="p")
    service_filter: str = field(default="", name="sf")
    tag_filter: str = field(default="", name="tf")
    version: int = field(default=0, name="v")

    @property
    def payload(self) -> bytes:
        """The data that the user sent with the event."""
        return bytes_of(self.raw_payload)

    @property
    def index(self) -> int:
        """The index of a list that ends with this event."""
        return event_index(self.id)


class ReceivedEvent(msgspec.Struct, frozen=True):
    """An event and when gossip says it was fired."""

    event: FiredEvent
    ltime: int


def encode_event(event: FiredEvent) -> bytes:
    """Encodes an event for gossip. The payload is binary, as in Consul's encoding."""
    payload = event.payload
    raw = Raw(msgspec.msgpack.encode(payload)) if payload else NIL
    return encode(replace(event, raw_payload=raw))


def decode_event(data: bytes) -> FiredEvent:
    """Decodes an event from gossip. Raises `WireError`, also if the ID is not a UUID."""
    event = decode(data, FiredEvent)
    event = replace(event, raw_payload=raw_bytes(bytes_of(event.raw_payload)))
    digits = event.id.replace("-", "")
    if len(event.id) != 36 or len(digits) != 32 or not set(digits.lower()) <= _HEX:
        raise WireError("a user event without a proper id")
    return event


_HEX = frozenset("0123456789abcdef")


def check_event(event: FiredEvent) -> None:
    """Raises `DomainError` with Consul's text for an event that must not be fired."""
    if not event.name:
        raise DomainError("User event missing name")
    if event.tag_filter and not event.service_filter:
        raise DomainError("Cannot provide tag filter without service filter")
    filters = ("node", event.node_filter), ("service", event.service_filter)
    for what, expression in (*filters, ("tag", event.tag_filter)):
        try:
            compile_regexp(expression, _FILTER_SIZE_MAX)
        except RegexpError as error:
            raise DomainError(f"Invalid {what} filter: {error}") from None


class UserEvents:
    """The last events whose filters match this agent, oldest first."""

    def __init__(
        self,
        node_name: str,
        services: Callable[[], Iterable[NodeService]],
        remote_exec: Callable[[FiredEvent], None] | None,
    ) -> None:
        """`remote_exec` runs a command that an event asks for; None ignores such events."""
        self._node = node_name
        self._services = services
        self._remote_exec = remote_exec
        self._recent: deque[ReceivedEvent] = deque(maxlen=EVENTS_MAX)
        self._changed = asyncio.Event()
        self._waiting: deque[ReceivedEvent] = deque()
        """Events in the order of their arrival. The filters of the first one are being applied."""

    def recent(self) -> list[ReceivedEvent]:
        """Oldest first."""
        return list(self._recent)

    def changed(self) -> asyncio.Event:
        """An event object that is set when the next user event has arrived."""
        return self._changed

    def receive(self, message: GossipEvent) -> None:
        """Keep an event of gossip if a user sent it and its filters match this agent."""
        if not message.name.startswith(USER_EVENT_PREFIX):
            return
        try:
            event = decode_event(message.payload)
        except WireError as error:
            log.error("Failed to decode event: error=%s", error)
            return
        if event.version > VERSION_MAX:
            log.warning(
                "Event version may have unsupported features: version=%d event=%s",
                event.version,
                event.name,
            )
        received = ReceivedEvent(event, message.ltime)
        if not (self._waiting or event.node_filter or event.service_filter):
            self._accept(received)
        elif len(self._waiting) >= WAITING_MAX:
            log.warning("dropping an event, because too many are waiting: event=%s", event.name)
        else:
            self._waiting.append(received)
            if len(self._waiting) == 1:
                _ = start_steps(self._apply_filters(), internal=True)

    def _apply_filters(self) -> Steps[None]:
        """Applies the filters of the waiting events in order, and in steps, since they may be slow."""
        while self._waiting:
            yield
            event = self._waiting[0].event
            try:
                if self._matches(event):
                    self._accept(self._waiting[0])
            except RegexpError as error:
                log.error("Failed to parse filter for event: event=%s error=%s", event.name, error)
            except Exception:
                log.exception("Failed to handle event: event=%s", event.name)
            self._waiting.popleft()

    def _accept(self, received: ReceivedEvent) -> None:
        event = received.event
        if event.name == REMOTE_EXEC:
            if self._remote_exec is None:
                log.info("ignoring remote exec event, disabled.: event_id=%s", event.id)
            else:
                self._remote_exec(event)
            return
        log.debug("new event: event_name=%s event_id=%s", event.name, event.id)
        self._recent.append(received)
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    def _matches(self, event: FiredEvent) -> bool:
        """Whether the filters match this agent. Raises `RegexpError` for an invalid filter."""
        if event.node_filter and not _select(event.node_filter, (self._node,)):
            return False
        if not event.service_filter:
            return True
        services = list(self._services())
        names = _select(event.service_filter, {service.service for service in services})
        services = [service for service in services if service.service in names]
        if not event.tag_filter:
            return bool(services)
        tags = (tag for service in services for tag in service.tags or ())
        return bool(_select(event.tag_filter, tags))


def _select(expression: str, names: Iterable[str]) -> set[str]:
    return compile_regexp(expression, _FILTER_SIZE_MAX).select(names)
