"""One call through the mesh for `connect dial`, and the reason if it fails.

It starts for every SSH session, so it watches nothing but a person's token and the cutoffs, and asks for a
diagnosis only after a failure.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress

from proconsul.client import ApiCall, ApiError, Client, ConnectionSettings, calls, models
from proconsul.domain.diagnosis.call_outcomes import CallOutcome
from proconsul.domain.federation.remedies import command_word
from proconsul.domain.mesh.source_names import with_datacenter
from proconsul.mesh.builtin_proxy import stdio
from proconsul.mesh.builtin_proxy.call_reports import report_call
from proconsul.mesh.builtin_proxy.certificates import Certificates
from proconsul.mesh.builtin_proxy.dialer import DialError, MeshDialer, MissingPortError
from proconsul.mesh.builtin_proxy.http_exchanges import HttpExchanges
from proconsul.mesh.builtin_proxy.http_mismatch import (
    CallerOpening,
    describe_mismatch,
    is_http_response,
)
from proconsul.mesh.builtin_proxy.open_calls import OpenCalls
from proconsul.mesh.builtin_proxy.person_session import PersonSession
from proconsul.mesh.builtin_proxy.routes import CalledService, DialRoute, is_critical
from proconsul.mesh.envoy.settings import Settings
from proconsul.net.stream import PushStream, StreamError
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.time_limit import wait_for_event
from proconsul.runtime.workers import WorkerPool
from proconsul.util.command_errors import CommandError, error_prefix, os_reason
from proconsul.util.refusal import Refusal
lazy from proconsul.client.access import access_in
lazy from proconsul.domain.mesh.call.access import (
    CallAccess,
    CalledSide,
    Caller,
    Enforcer,
    Policy,
    decide,
)
lazy from proconsul.domain.mesh.device_ports import ONLY_SIDECARS
lazy from proconsul.mesh.builtin_proxy.inbound import as_stored
lazy from proconsul.mesh.envoy.external_target import ServicePorts

REQUEST_S = 30.0
DIAGNOSIS_S = 3.0
SILENCE_S = 3.0
"""After this time without a response, a caller that does not speak HTTP may get a warning."""
CUTOFFS_S = 2.0
"""The pause between two polls. Blocking queries of many calls would exceed the agent's limit for a client."""
_CANNOT_TELL = 400
"""The status of a check in a branch about another datacenter."""


class _Agent:
    """Uses the synchronous client, because the libraries of the other one take long to load."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def execute[T](self, call: ApiCall[T]) -> T:
        # Each request has its own thread, so one that has timed out delays no other.
        return await WorkerPool("agent").run(self._client.execute, call)

    async def execute_as[T](self, secret: str, call: ApiCall[T]) -> T:
        return await _Agent(self._client.using(token=secret)).execute(call)


class SingleCall:
    """A call of the service `source`, with the file descriptors of its input and output."""

    def __init__(
        self,
        source: str,
        settings: ConnectionSettings,
        files: tuple[int, int],
        warn: Callable[[str], None] = lambda _: None,
        read_secret: Callable[[], str] = str,
    ) -> None:
        """`warn` gets a message about a call that goes on. `read_secret` is that of `PersonSession`."""
        self._outcome = CallOutcome.FAILED
        self._has_outcome = asyncio.Event()
        self._warn = warn
        self._opening = CallerOpening()
        self._exchanges = HttpExchanges()
        self._has_responses = asyncio.Event()
        """Set when the last outstanding HTTP response has arrived, or the service has closed its side."""
        self._has_output_ended = False
        self._has_sent_all = False
        self._source = source
        self._port = 0
        own = settings._replace(datacenter="", timeout_s=REQUEST_S, keep_alive=False)
        self._agent = _Agent(Client(own))
        self._session = PersonSession(settings.token, read_secret, self._agent.execute_as)
        self._certificates = Certificates()
        self._open_calls = OpenCalls()
        self._input, self._output = files

    async def run(self, callee: CalledService, timeout_s: float) -> None:
        """Returns when both directions have ended. Raises `CommandError` with the cause and a remedy."""

        async def report() -> None:
            await self._has_outcome.wait()
            await report_call(self._agent, self._source, callee, self._outcome)

        failure = None
        async with TaskScope("call") as scope:
            reporting = scope.spawn("report", report())
            try:
                await self._call(callee, timeout_s)
            except (CommandError, BrokenPipeError) as error:
                failure = error
            self._has_outcome.set()
            await reporting
        if failure:
            raise failure

    def _settle(self, outcome: CallOutcome) -> None:
        """Only the first outcome counts, because a call has one line in the history."""
        if not self._has_outcome.is_set():
            self._outcome = outcome
            self._has_outcome.set()

    async def _call(self, callee: CalledService, timeout_s: float) -> None:
        await self._load_certificates()
        self._port = callee.port
        dialer = MeshDialer(callee, timeout_s, self._agent, self._certificates)
        try:
            with error_prefix(f"Cannot look up {callee.name}", ApiError):
                stream, route = await dialer.connect()
        except DialError as error:
            has_answered = isinstance(error, MissingPortError)
            raise await self._failure(error.route, str(error), has_answered=has_answered) from None
        try:
            await self._session.guard(self._exchange_until_cut(stream, route))
        except StreamError as error:
            raise CommandError(f"The connection to {_name(route)} was lost: {error}") from None
        except BrokenPipeError:
            raise
        except OSError as error:
            raise CommandError(f"Cannot use standard input or output: {os_reason(error)}") from None
        finally:
            stream.abort()

    async def _load_certificates(self) -> None:
        certificates = self._certificates
        execute = self._agent.execute
        try:
            leaf = await execute(calls.agent.leaf_certificate(self._source))
            await certificates.take_leaf(leaf)
        except ApiError as error:
            message = f"Cannot get a certificate for {self._source}: {error}"
            if error.status == 403:
                self._settle(CallOutcome.REFUSED)
                message += (
                    "\nIf you have no valid token, get one, for example with `proconsul login -type=oidc`."
                    f"\nThe token needs service:write on {self._source}, or a person's role that dials as it:"
                    " see `proconsul people add -help`. For a program, create one with"
                    f" `proconsul acl token create -service-identity {command_word(self._source)}`."
                )
            raise CommandError(message) from None
        with error_prefix("Cannot get the roots of the mesh"):
            try:
                anchors = await execute(calls.agent.ca_anchors())
                certificates.take_anchors(anchors.certificates, anchors.branches)
                self._open_calls.take_cutoffs(anchors)
            except ApiError as error:
                if error.status != 404:  # Consul has only the roots.
                    raise
            await certificates.take_roots(await execute(calls.agent.ca_roots()))

    async def _exchange_until_cut(self, stream: PushStream, route: DialRoute) -> None:
        open_calls = self._open_calls

        async def poll() -> None:
            while True:
                await asyncio.sleep(CUTOFFS_S)
                with suppress(CommandError):  # The call outlasts a restart of the agent.
                    counts = await self._agent.execute(calls.agent.ca_anchors(counts_only=True))
                    open_calls.take_cutoffs(counts)

        async with TaskScope("cutoffs") as scope:
            _ = scope.spawn("poll", poll())
            await open_calls.guard(self._exchange(stream, route), route, open_calls.cutoffs)

    async def _exchange(self, stream: PushStream, route: DialRoute) -> None:
        async def send() -> Exception | None:
            """Returns its error, because the other direction may still deliver the reason."""
            try:
                await stdio.send_input(self._input, stream, self._note_sent)
                await self._end_input(stream, route)
            except StreamError as error:
                return error
            except OSError as error:
                stream.abort()  # An orderly end would pass a part of the input off as the whole.
                return error
            return None

        async with TaskScope("dial") as scope:
            sending = scope.spawn("input", send())
            try:
                first = await self._first_bytes(stream, route)
                self._settle(CallOutcome.CONNECTED)
                await stdio.write_output(first, stream, self._output, self._note_received)
                self._has_output_ended = True
                self._has_responses.set()
            except CommandError, StreamError:
                if sending.done() and isinstance(error := sending.result(), OSError):
                    raise error from None
                raise
            # A person would not notice that the service has closed its side.
            if not os.isatty(self._input) and (error := await sending):
                raise error
        await self._require_responses(route, has_output=bool(first))

    def _note_sent(self, data: bytes) -> None:
        self._opening.note(data)
        self._exchanges.note_sent(data)

    def _note_received(self, data: bytes) -> None:
        self._exchanges.note_received(data)
        if not self._exchanges.awaits_response:
            self._has_responses.set()

    async def _end_input(self, stream: PushStream, route: DialRoute) -> None:
        """Closes our side, but not while that would cancel an HTTP request."""
        if self._has_output_ended or not self._exchanges.awaits_response:
            await stdio.end_input(stream)
            self._has_sent_all = True
            return
        self._has_responses.clear()
        if not await wait_for_event(self._has_responses, SILENCE_S):
            # A TCP service may respond only to the end of its input, however much that resembles HTTP.
            listed = await self._listed_protocols(route)
            if not listed or _first_http([*listed, *await self._own_protocol(route)]):
                await self._has_responses.wait()
        # The service may have closed the connection after its response.
        with suppress(StreamError):
            await stdio.end_input(stream)

    async def _require_responses(self, route: DialRoute, *, has_output: bool) -> None:
        """Raises `CommandError` if the service has closed its side without completing an HTTP response."""
        if has_output and self._exchanges.is_cut_short:
            raise CommandError(
                f"{_name(route)} has closed the connection before its last response ended"
            )
        if has_output or not self._opening.is_http:
            return
        if self._exchanges.has_request or await self._mismatch(route, got_http_response=True):
            hint = (
                self._see_why(route)
                if self._exchanges.awaits_response
                else "The input is no complete HTTP request, such as 'GET / HTTP/1.0\\r\\n\\r\\n'."
            )
            raise CommandError(
                f"{_name(route)} has closed the connection without a response. {hint}"
            )

    async def _first_bytes(self, stream: PushStream, route: DialRoute) -> bytes:
        """In TLS 1.3, a refusal arrives after our handshake has ended. Some proxies only close."""
        try:
            data = await self._read_or_warn(stream, route)
        except StreamError as error:
            raise await self._failure(route, str(error), has_answered=True) from None
        if not data and (cause := await self._cause(route, has_answered=True)):
            raise CommandError(f"Cannot reach {_name(route)}: {cause}")
        is_suspect = self._opening.is_other_protocol and is_http_response(data)
        if is_suspect and (mismatch := await self._mismatch(route, got_http_response=True)):
            raise CommandError(f"Cannot reach {_name(route)}: {mismatch.reason}")
        return data

    async def _read_or_warn(self, stream: PushStream, route: DialRoute) -> bytes:
        """A caller that waits for a greeting gets none through a sidecar that waits for a request."""
        with suppress(TimeoutError):
            async with asyncio.timeout(SILENCE_S):
                return await stream.read()
        self._settle(CallOutcome.CONNECTED)  # A refusal would have arrived by now.

        async def explain() -> None:
            if not self._opening.is_http and (mismatch := await self._mismatch(route)):
                self._warn(f"Warning: {_name(route)} is silent: {mismatch.reason}")

        async with TaskScope("silence") as scope:
            _ = scope.spawn("protocol", explain())
            return await stream.read()

    async def _mismatch(
        self, route: DialRoute, *, got_http_response: bool = False
    ) -> Refusal | None:
        """Returns a diagnosis if the called sidecars take only HTTP.

        Their own datacenter decides, because a branch may have chosen another protocol. Our own entries
        are used only if that datacenter lists no instance, and the response was HTTP.
        """
        protocols = await self._listed_protocols(route)
        if got_http_response and not protocols:
            protocols = await self._own_protocol(route)
        protocol = _first_http(protocols)
        return Refusal(describe_mismatch(route.service, protocol)) if protocol else None

    async def _listed_protocols(self, route: DialRoute) -> list[str]:
        """Returns the protocol at the called port of each sidecar that the catalog shows."""
        instances = calls.health.connect(
            route.service, dc=route.datacenter, stale=True, merge_central_config=True
        )
        with suppress(ApiError, TimeoutError):
            async with asyncio.timeout(DIAGNOSIS_S):
                entries = await self._agent.execute(instances)
            proxies = [row.service.proxy for row in entries]
            if self._port and ServicePorts.behind(proxies).is_further(self._port):
                return ["tcp"]
            return [Settings(proxy.config).text("protocol") for proxy in proxies]
        return []

    async def _own_protocol(self, route: DialRoute) -> list[str]:
        """Returns the protocol that the entries of our datacenter give the service, if it can be read."""
        with suppress(ApiError):
            ours = await self._agent.execute(calls.mesh.discovery_chain(route.service, stale=True))
            return [ours.chain.protocol] if ours.chain else []
        return []

    async def _failure(
        self, route: DialRoute, seen: str, *, has_answered: bool = False
    ) -> CommandError:
        cause = await self._cause(route, has_answered=has_answered)
        if cause is None:
            hint = "`proconsul federation status` may show the cause."
            return CommandError(f"Cannot reach {_name(route)}: {seen}\n{hint}")
        # The called site controls its catalog, and could otherwise hide a wrong certificate.
        attempt = f"\nThe last attempt failed: {seen}" if route.addresses else ""
        return CommandError(f"Cannot reach {_name(route)}: {cause}{attempt}")

    async def _cause(self, route: DialRoute, *, has_answered: bool) -> str | None:
        """Returns a diagnosis from the intentions and the catalog. They may give none."""
        if has_answered and (denial := await self._denial(route)):
            self._settle(CallOutcome.REFUSED)
            return denial
        if has_answered and self._port and (refusal := await self._port_refusal(route)):
            self._settle(CallOutcome.REFUSED)
            return refusal.reason
        is_suspect = has_answered and self._opening.is_other_protocol
        if is_suspect and (mismatch := await self._mismatch(route)):
            return mismatch.reason
        there = route.datacenter
        try:
            async with asyncio.timeout(DIAGNOSIS_S):
                instances = calls.health.connect(route.service, dc=there, stale=True)
                entries = await self._agent.execute(instances)
        except ApiError, TimeoutError:
            return None if has_answered else await self._silence(there)
        if ServicePorts.behind(row.service.proxy for row in entries).is_udp_only:
            return f"it has no TCP port, and {ONLY_SIDECARS}."
        if entries and all(map(is_critical, entries)):
            return f"no instance is healthy. See `proconsul federation status {there}`."
        if (has_answered or not entries) and (doubt := await self._doubt(route)):
            if not entries:
                return f"this branch sees no instance. {doubt}"
            # A service that only receives closes as a refusing proxy does.
            if not (await self._is_probably_allowed(route) and self._has_sent_all):
                return f"it has closed without sending anything, so the input may be lost. {doubt}"
            self._warn(f"Warning: {_name(route)} has sent nothing. {doubt}")
        if entries or has_answered:
            return None
        return (
            "no instance has answered, and the catalog shows none in the mesh to this token."
            f" {self._see_why(route)}"
        )

    def _see_why(self, route: DialRoute) -> str:
        """That command also knows why a declared device is not served."""
        sides = map(command_word, (self._source, f"{route.service}.{route.datacenter}"))
        return f"See `proconsul mesh why {' '.join(sides)}`."

    async def _denial(self, route: DialRoute) -> str | None:
        """Returns a diagnosis if the intentions are known to deny the call."""
        with suppress(ApiError):
            if access_in(await self._agent.execute(self._check(route))) is CallAccess.DENIED:
                return f"no intention allows the call. Allow it with {await self._remedy(route)}."
        return None

    async def _port_refusal(self, route: DialRoute) -> Refusal | None:
        """Returns a diagnosis if the service is known to lack the named port, or to deny it."""
        with suppress(ApiError, TimeoutError):
            async with asyncio.timeout(DIAGNOSIS_S):
                instances = calls.health.connect(route.service, dc=route.datacenter, stale=True)
                entries = await self._agent.execute(instances)
                ports = ServicePorts.behind(row.service.proxy for row in entries)
                if entries and (absence := ports.absence(route.service, self._port)):
                    return Refusal(f"{absence.reason}.")
                result = await self._agent.execute(self._check(route, self._port))
            if access_in(result) is CallAccess.DENIED:
                return Refusal(
                    f"permissions, a JWT or an authorizer restrict {self._source}, which therefore gets"
                    " only its first port."
                )
        return None

    async def _doubt(self, route: DialRoute) -> str | None:
        """Returns a sentence if this is a branch, which lacks the intentions of the called datacenter."""
        try:
            await self._agent.execute(self._check(route))
        except ApiError as error:
            if error.status == _CANNOT_TELL:
                return (
                    "A branch cannot tell whether an intention allows the call. If none does, run"
                    f" {await self._remedy(route)} at the centre."
                )
        return None

    async def _is_probably_allowed(self, route: DialRoute) -> bool:
        """Returns True if the intentions that this branch has would admit its call in another datacenter."""
        here = self._certificates.datacenter
        with suppress(ApiError):
            call = calls.intention.match(by="destination", name=[route.service], stale=True)
            rows = (await self._agent.execute(call)).get(route.service) or ()
            policy = Policy.for_branch(here, list(map(as_stored, rows))).for_service(route.service)
            callee = CalledSide(route.service, route.datacenter, Enforcer.ENVOY_TCP)
            return decide(Caller(self._source, here, peer=""), callee, policy).is_allowed
        return False

    def _sides(self, route: DialRoute) -> tuple[str, str]:
        """A local call names no site, because checking it then needs only `service:read`."""
        here = self._certificates.datacenter
        if route.datacenter == here:
            return self._source, route.service
        return with_datacenter(here, self._source), with_datacenter(route.datacenter, route.service)

    def _check(self, route: DialRoute, port: int = 0) -> ApiCall[models.IntentionCheckResult]:
        source, destination = self._sides(route)
        return calls.intention.check(
            source=source, destination=destination, requests=True, stale=True, port=port or None
        )

    async def _remedy(self, route: DialRoute) -> str:
        """The check does not say whether an intention denies the call. `-replace` works in either case."""
        source, destination = self._sides(route)
        with suppress(ApiError):  # An agent of Consul has no advice.
            advice = calls.intention.narrowest(source=source, destination=destination)
            rule = await self._agent.execute(advice)
            source = rule.source
            destination = rule.destination
        sides = f"{command_word(source)} {command_word(destination)}"
        return f"`proconsul intention create -replace {sides}`"

    async def _silence(self, datacenter: str) -> str:
        with suppress(ApiError):
            if datacenter not in await self._agent.execute(calls.catalog.datacenters()):
                return (
                    "no datacenter of this name is known here. See `proconsul federation status`."
                )
        return f"{datacenter} does not respond. See `proconsul federation status {datacenter}`."


def _first_http(protocols: list[str]) -> str:
    return next((name for name in map(str.lower, protocols) if name not in ("", "tcp")), "")


def _name(route: DialRoute) -> str:
    return f"{route.service} in {route.datacenter}"
