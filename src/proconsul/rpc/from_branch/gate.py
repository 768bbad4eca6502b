"""Identifies the branch that has sent a call, confines the request, and applies its quotas.

A branch's certificate is its only credential. All servers, also those of other branches, ignore the token in
its requests, and refuse its gRPC as a whole. A follower names the branch to its leader in the method's name,
so that a leader that knows no branches refuses the call.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NoReturn

from proconsul.domain.errors import PermissionDeniedError, RateExceededError
from proconsul.net.stream import PeerInfo
from proconsul.rpc.admission import Admission, Respond
from proconsul.rpc.from_branch import rules
from proconsul.rpc.from_branch.quota import BranchQuotas
from proconsul.rpc.table import BRANCH_SEPARATOR, Method
from proconsul.telemetry.metrics import Metrics
from proconsul.util.throttle import LogDeduplicator

log = logging.getLogger("proconsul.rpc")


class BranchLimits:
    """Limits the calls of branches. They have their own memory budget, and each is one client."""

    def __init__(
        self,
        metrics: Metrics,
        own_server_name: str = "",
        branch_of: Callable[[PeerInfo], str] = lambda _peer: "",
    ) -> None:
        """`branch_of(peer)` returns the peer's datacenter if that is another one and a branch."""
        self._metrics = metrics
        self._own_server_name = own_server_name
        self._branch_of = branch_of
        self.quotas: dict[str, BranchQuotas] = {}
        self._admission = Admission(_refuse_token, _refuse_token, acls=False)
        self._logged = LogDeduplicator()

    def sender(self, name: str, peer: PeerInfo) -> BranchQuotas | None:
        """Returns the quotas of the branch from which a call comes, or None for all other calls.

        `name` is the method on the wire. Raises `PermissionDeniedError` if the peer may not mark it.
        """
        branch = self._branch_of(peer)
        if BRANCH_SEPARATOR in name:
            marked = name.partition(BRANCH_SEPARATOR)[2]
            if branch or not marked or self._own_server_name not in peer.dns_names:
                raise PermissionDeniedError("only this datacenter's servers speak for a branch")
            branch = marked
        if branch and branch not in self.quotas:
            self.quotas[branch] = BranchQuotas(branch, asyncio.get_running_loop().time)
        return self.quotas.get(branch)

    async def admit(
        self,
        quotas: BranchQuotas,
        method: Method,
        body: bytes,
        respond: Respond,
        *,
        check: Callable[[], None],
    ) -> list[bytes]:
        """Returns what `respond` does with the confined request. `check` raises the policy's refusal.

        Raises `PermissionDeniedError`, `RateExceededError`, and the errors of decoding.
        """
        branch = quotas.branch
        try:
            check()
            size_max = rules.access_of(method, branch).request_bytes_max
            if len(body) > size_max:
                raise rules.refusal(branch, f"send over {size_max} bytes to {method.name}")
            with quotas.admit(method, len(body)):
                confine = partial(_confine, method, branch, respond)
                parts = await self._admission.admit(method, body, branch, confine)
        except (PermissionDeniedError, RateExceededError) as error:
            reason = "quota" if isinstance(error, RateExceededError) else "forbidden"
            self._report(branch, method, reason)
            raise
        quotas.count_response(sum(map(len, parts)))
        return parts

    def _report(self, branch: str, method: Method, reason: str) -> None:
        labels = (("datacenter", branch), ("reason", reason))
        self._metrics.incr("consul.rpc.branch_refused", 1, labels)
        if self._logged.should_log(f"{branch} {reason}", asyncio.get_running_loop().time()):
            log.warning(
                "refusing requests of a branch: datacenter=%s reason=%s method=%s",
                branch, reason, method.name,
            )  # fmt: skip


def _confine(
    method: Method, branch: str, respond: Respond, request: Any, _body: bytes
) -> Awaitable[list[bytes]]:
    """Drops the body, so that only the fields that were checked can reach the leader."""
    return respond(rules.confined_request(method, request, branch), b"")


def _refuse_token(_token: str) -> NoReturn:
    raise PermissionDeniedError
