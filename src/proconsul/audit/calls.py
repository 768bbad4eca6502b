"""Records the requests that arrive on a server's port, and describes the RPCs behind HTTP requests.

Every server on a request's route records it: only the first sees the sender's address, and only the last
cannot be bypassed. Calls that a server makes by itself, such as those of replication, do not pass here.
"""

import time
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from msgspec import Struct

from proconsul.audit import disclosures, objects, outcomes
from proconsul.audit.log import AuditEvent, AuditLog
from proconsul.domain.base import GoStruct, decode
from proconsul.domain.codec.decoding import token_in
from proconsul.domain.kv.txn import TxnError
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest, SnapshotResponse
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.admission import Admit, Serve, decode_response
from proconsul.rpc.encoding import Encoded
from proconsul.rpc.from_branch.quota import BranchQuotas
from proconsul.rpc.snapshot_stream import SnapshotBody, SnapshotCaller
from proconsul.rpc.table import REQUEST_BYTES_MAX, Method
from proconsul.util.address import host_port
from proconsul.util.errors import ProconsulError
lazy from proconsul.state.store import Store


class _TxnErrors(GoStruct, frozen=True, gc=False):
    """The response to a transaction without its results, which may have megabytes."""

    errors: list[TxnError] | None = None


async def _decode_forwarded(method: Method, body: bytes) -> Any:
    if method in (methods.TXN_APPLY, methods.TXN_READ):
        return decode(body, _TxnErrors)
    return await decode_response(method, body)


class RpcAudit:
    """The audit log's view of RPC. `store` is None on a client agent."""

    def __init__(self, log: AuditLog, store: Store | None) -> None:
        self.log = log
        self._store = store

    def note_request(self, event: AuditEvent, method: Method, request: Any) -> None:
        """Adds the sender and the object to an event. Call it before the RPC changes them."""
        secret = getattr(request, "token", "")
        if event.principal is None or event.principal.secret != secret:
            event.principal = self.log.identify(secret)
        event.object = objects.of_request(method, request)
        if self._store is not None:
            event.object["before"] = objects.stored(self._store, method, request)

    @staticmethod
    def note_response(event: AuditEvent, method: Method, request: Any, response: Any) -> None:
        """Adds the outcome to an event, and the IDs that the RPC has created."""
        event.outcome = outcomes.of_response(method, request, response)
        event.object |= objects.of_response(method, request, response)

    def note_secrets(self, event: AuditEvent, method: Method, request: Any, response: Any) -> None:
        """Marks a read for the audit log if its response contains tokens' secrets or gossip keys."""
        if secrets := disclosures.disclosed(method, response):
            self._note_disclosure(event, method, request, secrets)

    def _note_disclosure(
        self, event: AuditEvent, method: Method, request: Any, secrets: dict[str, Any]
    ) -> None:
        event.is_routine = False
        event.principal = event.principal or self.log.identify(request.token)
        event.object = objects.of_request(method, request) | event.object | secrets

    async def intercept(
        self,
        method: Method,
        body: bytes,
        peer: PeerInfo,
        admit: Admit,
        serve: Serve,
        quotas: BranchQuotas | None = None,
    ) -> list[bytes]:
        """Returns or raises what `admit(serve)` does, and records the call.

        The reads and refused calls of a branch are recorded within its `quotas`, and its writes always.
        """
        event = AuditEvent("RPCEvent", time.time_ns(), is_routine=method.is_routine)
        request = None

        async def observe(decoded: Any, encoded: bytes) -> Any:
            nonlocal request
            request = decoded
            if not event.is_routine:
                self.note_request(event, method, request)
            response = await serve(request, encoded)
            await self._note_served(event, method, request, response)
            return response

        try:
            return await admit(observe)
        except BaseException as error:
            event.outcome = outcomes.of_error(error)
            raise
        finally:
            may_have_written = request is not None and not method.is_read
            if event.is_wanted and (quotas is None or may_have_written or quotas.take_audit_line()):
                if request is None:
                    event.object = {"rpc": method.name}
                    self._note_undecoded(event, body)
                elif event.is_routine:
                    event.principal = self.log.identify(getattr(request, "token", ""))
                    event.object = objects.of_request(method, request)
                if quotas is not None:
                    event.object["from_branch"] = quotas.branch
                self.record(event, method.name, peer)

    async def _note_served(
        self, event: AuditEvent, method: Method, request: Any, response: Any
    ) -> None:
        """Adds the outcome and the disclosed secrets. An unreadable response does not fail the call."""
        has_outcome = not event.is_routine or method.denies_in_response
        may_disclose = disclosures.may_disclose(method, request)
        if isinstance(response, Encoded) and (has_outcome or may_disclose):
            try:
                response = await _decode_forwarded(method, response.body)
            except ProconsulError:
                if (
                    may_disclose
                ):  # It may be a delta. The server that has responded logs the details.
                    self._note_disclosure(event, method, request, {"secrets_forwarded": True})
                return
        if has_outcome:
            self.note_response(event, method, request, response)
        if may_disclose:
            self.note_secrets(event, method, request, response)

    def _note_undecoded(self, event: AuditEvent, body: bytes) -> None:
        if len(body) <= REQUEST_BYTES_MAX:
            with suppress(ProconsulError):
                event.principal = self.log.identify(token_in(body))

    def grpc_failed(
        self, path: str, peer: PeerInfo, secret: str, name: str, error: ProconsulError
    ) -> None:
        """Records a gRPC read of the service or entry `name`, if the error is a denial."""
        if (outcome := outcomes.of_error(error)).is_denial:
            event = AuditEvent("RPCEvent", time.time_ns(), object={"name": name}, outcome=outcome)
            event.principal = self.log.identify(secret)
            self.record(event, path, peer)

    def snapshots(self, caller: SnapshotCaller, peer: PeerInfo) -> SnapshotCaller:
        """Returns a caller that records the requests of this peer."""
        return _AuditedSnapshots(self, caller, peer)

    def record(self, event: AuditEvent, endpoint: str, peer: PeerInfo) -> None:
        """Records an event with the address and the verified certificate of its sender."""
        event.request = {
            "operation": "RPC",
            "endpoint": endpoint,
            "remote_addr": host_port(peer.address),
            "certificate": peer.uris or peer.dns_names,
        }
        self.log.record(event)


_SNAPSHOT_CALLS: dict[int, str] = {
    SnapshotOp.SAVE: "Snapshot.Save",
    SnapshotOp.SAVE_FOR_CONSUL: "Snapshot.Save",
    SnapshotOp.DRY_RUN: "Snapshot.DryRun",
}


class _AuditedSnapshots(Struct):
    audit: RpcAudit
    caller: SnapshotCaller
    peer: PeerInfo

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        event = AuditEvent("RPCEvent", time.time_ns())
        event.principal = self.audit.log.identify(request.token)
        event.object = {"datacenter": request.datacenter, **objects.listed_fields(request)}
        try:
            return await self.caller.snapshot(request, body)
        except BaseException as error:
            event.outcome = outcomes.of_error(error)
            raise
        finally:
            name = _SNAPSHOT_CALLS.get(request.op, "Snapshot.Restore")
            self.audit.record(event, name, self.peer)
