"""The audit log of one agent: identifies callers, formats events and reports the state of the sinks.

The envelope, `auth`, `request` and `response.status` follow the documentation of Consul Enterprise. Nothing
here waits for a disk or for another server while a request is in flight.

An event is one line of JSON with `created_at`, `event_type` and `payload`. docs/how-to/people.md has the main
fields of the payload. These are the others:

    auth.accessor_id           "unknown" if the token does not exist or no server could be asked, and
                               "agent-recovery" for that token. A login is anonymous: its token is in `object`
    request.user_agent, host,  HTTP headers, which the caller can set freely
      forwarded_for
    request.sender             the datacenter that reported a change of the membership, unless it is our own
    object.op                  the change, such as that of a `MembershipEvent`
    object.secrets             how many secrets a read has returned. `secrets_of` names the first 16
    object.secrets_forwarded   this server has forwarded a delta of tokens, and the responding one has counted
    object.events              in a `SinkEvent`, how many events were lost
    response.status, error     the HTTP status, and the kind of error if it is a common one

A check-and-set that did not match is a `failure`. A list from which ACLs only removed rows is not a denial.
Unsuccessful requests without a valid token may write 64 MiB, and then 4 KiB per second. Beyond that they are
only counted, so a flood through a gateway adds less than 400 MiB per day.
"""

import asyncio
import json
import logging
import time
import uuid
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple

from proconsul.acl.resolver import TokenResolver
from proconsul.audit.outcomes import SUCCESS, Outcome
from proconsul.audit.redaction import ITEMS_MAX, UNSUCCESSFUL_ITEMS_MAX, Redactor
from proconsul.audit.sink import AuditFileSink
from proconsul.cluster.identity import Identity
from proconsul.domain.acl.types import TOKEN_ANONYMOUS_ID, ACLToken
from proconsul.domain.base import bytes_of
from proconsul.runtime.scope import TaskScope
from proconsul.settings.telemetry import AuditSink
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from proconsul.util.throttle import TokenBucket
from proconsul.wire.gotime import decode_time, format_time

log = logging.getLogger("proconsul.audit")

# Limits for asking other servers whose token it is. Beyond them, the accessor is `unknown`.
LOOKUPS_MAX = 1024
LOOKUP_S = 10.0

SECRET_CHARS_MAX = 1024

# The limit for the lines of unsuccessful requests without a valid token. Any host that reaches a gateway can
# send those, and could otherwise fill the disk or rotate all other events away.
TOKENLESS_BYTES_PER_S = 4096
TOKENLESS_BURST_BYTES = 64 << 20

REPORT_S = 1.0
_ORIGIN = ("remote_addr", "certificate")
"""These are never redacted, or a sender could hide them by using them as its token."""
RECOVERY = ACLToken(accessor_id="agent-recovery")
_ANONYMOUS = ACLToken(accessor_id=TOKEN_ANONYMOUS_ID, description="Anonymous Token")
_encode = json.JSONEncoder(separators=(",", ":")).encode


class Principal(Struct):
    """The sender of a request."""

    secret: str
    token: ACLToken | None = None
    lookup: asyncio.Task[None] | None = None
    """Sets `token` if another server knows it."""

    @property
    def is_authenticated(self) -> bool:
        return self.token is not None and self.token.accessor_id != TOKEN_ANONYMOUS_ID


class AuditEvent(Struct):
    """One request, as far as it is known. `AuditLog.record` redacts its fields."""

    type: str
    began_ns: int
    request: dict[str, Any] = {}
    principal: Principal | None = None
    object: dict[str, Any] = {}
    outcome: Outcome = SUCCESS
    status: str = ""
    is_routine: bool = False
    """True if only a denial is recorded."""

    @property
    def is_wanted(self) -> bool:
        return not self.is_routine or self.outcome.is_denial


class AuditLog:
    """Call `start` before the first request and `aclose` after the last. Use it on the main loop."""

    def __init__(
        self, sinks: Sequence[AuditSink], agent: Identity, tokens: TokenResolver, metrics: Metrics
    ) -> None:
        self._agent = {"node": agent.node_name, "datacenter": agent.datacenter}
        self._tokens = tokens
        self._metrics = metrics
        self._sinks = [
            AuditFileSink(sink, lambda count: self._notice("lost", events=count)) for sink in sinks
        ]
        self._scope = TaskScope("audit")
        self._reported = Counter[tuple[str, AuditFileSink]]()
        self._failing: set[AuditFileSink] = set()
        self._is_started = False
        self._tokenless = TokenBucket(TOKENLESS_BYTES_PER_S, TOKENLESS_BURST_BYTES)
        self._throttled = 0
        """Events beyond that limit that no line reports yet."""

    async def start(self) -> None:
        """Opens the sinks. Raises `ConfigError`."""
        for sink in self._sinks:
            await asyncio.to_thread(sink.open)
        if not self._tokens.settings.enabled:
            log.warning("the audit log cannot say who made a request: set acl.enabled")
        self._is_started = True
        self._put(self._notice("start"), has_priority=True)
        _ = self._scope.supervise("reports", self._report_forever)

    async def aclose(self) -> None:
        """Writes the remaining events, and logs how many were lost."""
        await self._scope.aclose()
        if self._is_started:
            self._report_throttled()
            self._put(self._notice("stop"), has_priority=True)
        for sink in self._sinks:
            await asyncio.to_thread(sink.close)
            if sink.lost:
                log.error(
                    "the audit log is incomplete: path=%s lost=%d", sink.settings.path, sink.lost
                )

    def identify(self, secret: str) -> Principal | None:
        """Returns the sender, or None without ACLs. Call it before a write, which may delete the token."""
        if not self._tokens.settings.enabled:
            return None
        if not secret:
            return Principal("", _ANONYMOUS)
        is_final, token = self._tokens.peek(secret)
        principal = Principal(secret, token)
        scope = self._scope
        has_capacity = len(scope) < LOOKUPS_MAX and not scope.closed
        if not is_final and has_capacity and len(secret) <= SECRET_CHARS_MAX:
            principal.lookup = scope.spawn("token", self._look_up(principal))
        return principal

    async def _look_up(self, principal: Principal) -> None:
        with suppress(ProconsulError, TimeoutError):
            async with asyncio.timeout(LOOKUP_S):
                principal.token, _ = await self._tokens.roles_of(principal.secret)

    def record(self, event: AuditEvent) -> None:
        """Queues the line of a finished request, as soon as its sender is known."""
        principal = event.principal
        outcome = event.outcome
        secret = ""
        is_success = outcome is SUCCESS
        if principal is not None:
            principal.token = principal.token or self._tokens.peek(principal.secret)[1]
            # An invented token must not hide the name of what was changed.
            secret = principal.secret if principal.token or not is_success else ""
        may_have_effect = outcome.name in ("success", "unknown")
        items_max = ITEMS_MAX if may_have_effect else UNSUCCESSFUL_ITEMS_MAX
        keeps_names = may_have_effect and not self._is_configured(secret)
        redact = Redactor(secret, self._is_secret, items_max, keeps_names=keeps_names).redact
        response = {"status": event.status, "outcome": outcome.name, "error": outcome.error}
        fields = redact({"request": event.request, "object": event.object}, is_name=True)
        fields["request"] |= {name: value for name in _ORIGIN if (value := event.request.get(name))}
        fields["response"] = {name: value for name, value in response.items() if value}
        # `write` must not keep a large request.
        kind = event.type
        began_ns = event.began_ns

        def write(_lookup: object = None) -> None:
            auth = {} if principal is None else {"auth": _auth(principal.token, redact)}
            line = self._line(kind, began_ns, auth | fields)
            is_authenticated = principal is not None and principal.is_authenticated
            is_exempt = is_success or is_authenticated or not self._tokens.settings.enabled
            if is_exempt or self._tokenless.take(time.monotonic(), len(line)):
                self._put(line, has_priority=may_have_effect)
            else:
                self._throttled += 1

        if principal is not None and principal.lookup and not principal.lookup.done():
            principal.lookup.add_done_callback(write)
        else:
            write()

    def _is_configured(self, secret: str) -> bool:
        """Returns True for a secret in this agent's files, which no caller can have chosen."""
        return secret in astuple(self._tokens.settings.tokens)

    def _is_secret(self, text: str) -> bool:
        return self._tokens.peek(text)[1] is not None

    def _notice(self, operation: str, **counts: int) -> bytes:
        fields = {"request": {"operation": operation}, "object": counts}
        return self._line("SinkEvent", time.time_ns(), fields)

    def _line(self, kind: str, began_ns: int, fields: dict[str, Any]) -> bytes:
        payload = {
            "id": str(uuid.uuid4()),
            "version": "1",
            "type": kind,
            "timestamp": _timestamp(began_ns),
            "agent": self._agent,
            **fields,
            "stage": "OperationComplete",
        }
        now = _timestamp(time.time_ns())
        return (
            _encode({"created_at": now, "event_type": "audit", "payload": payload}).encode() + b"\n"
        )

    def _put(self, line: bytes, *, has_priority: bool) -> None:
        for sink in self._sinks:
            sink.put(line, has_priority=has_priority)

    async def _report_forever(self) -> None:
        while True:
            for sink in self._sinks:
                self._report(sink)
            self._report_throttled()
            await asyncio.sleep(REPORT_S)

    def _report_throttled(self) -> None:
        count, self._throttled = self._throttled, 0
        self._metrics.incr("consul.audit.throttled", count)
        if count:
            self._put(self._notice("throttled", events=count), has_priority=True)
            log.warning(
                "too many requests without a valid token fail, so the audit log only counts some of "
                "them: find their sender in its recent lines, and fix or block it"
            )

    def _report(self, sink: AuditFileSink) -> None:
        path = sink.settings.path
        problem = sink.problem()
        labels = (("sink", sink.settings.name),)
        if sink.lost > self._reported["consul.audit.lost", sink]:
            log.error("audit events are being lost, because the queue is full: path=%s", path)
        for name, total in (
            ("consul.audit.written", sink.written),
            ("consul.audit.lost", sink.lost),
        ):
            self._metrics.incr(name, total - self._reported[name, sink], labels)
            self._reported[name, sink] = total
        self._metrics.gauge("consul.audit.failing", int(bool(problem)), labels)
        if problem:
            self._failing.add(sink)
            log.error(
                "cannot write the audit log, events wait in memory until the disk is freed or repaired: "
                "path=%s error=%s", path, problem,
            )  # fmt: skip
        elif sink in self._failing:
            self._failing.remove(sink)
            log.info("the audit log is written again: path=%s lost=%d", path, sink.lost)


def _timestamp(unix_ns: int) -> str:
    """Returns RFC 3339 with all nine decimal places, so that timestamps can be sorted as strings."""
    seconds, ns = divmod(unix_ns, 10**9)
    return f"{_whole_second(seconds)}.{ns:09d}Z"


@lru_cache(1024)
def _whole_second(seconds: int) -> str:
    return format_time(seconds * 10**9).removesuffix("Z")


def _auth(token: ACLToken | None, redact: Callable[[str], str]) -> dict[str, str]:
    if token is None:
        return {"accessor_id": "unknown"}
    auth = {"accessor_id": token.accessor_id or "legacy", "description": redact(token.description)}
    with suppress(ProconsulError):
        if (created_ns := decode_time(bytes_of(token.raw_create_time))) > 0:
            auth["create_time"] = _timestamp(created_ns)
    return auth
