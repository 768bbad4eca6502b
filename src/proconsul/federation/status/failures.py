"""Explains why one step towards another datacenter failed, and what to do about it.

`failure_of` looks at a single error. If a connection ends before ServerHello behind a gateway, the error
alone does not show the cause. `federation.status.collector` then makes further probes.
"""

import socket
from collections.abc import Iterator
from copy import replace
from enum import Enum
from typing import Any, Self

from proconsul.domain.diagnosis.causes import handshakes, routes
from proconsul.domain.diagnosis.causes.routes import TOKEN_RULES
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.route_cause import RouteCause
from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError, AclNotFoundError, NoLeaderError
from proconsul.domain.federation.remedies import (
    NO_HELP,
    SECRET,
    Clause,
    Machines,
    Remedy,
    investigate,
    provided,
    run,
    wait,
)
from proconsul.federation.status.probed_route import ProbeFinding
from proconsul.net import tls_errors as tls
from proconsul.net.tcp import ConnectError
from proconsul.rpc.dialer import DialStage, HopError
from proconsul.rpc.errors import DeadlineError
from proconsul.util.errors import RemoteError
from proconsul.util.quoting import escape_marks, quoted_name


class SuspectedFault(Enum):
    """A fault that may be behind a cause. The values are part of the JSON output."""

    WAN_ADDRESS = "wrong-wan-address"
    FIREWALL = "firewall"
    GATEWAY_DOWN = "gateway-down"
    SERVERS_DOWN = "servers-down"
    OLD_ROUTES = "old-routes"


_TLS_CAUSES: dict[type[tls.TlsError], RouteCause] = {
    tls.TlsUnknownAuthorityError: handshakes.UNKNOWN_AUTHORITY,
    tls.TlsOwnAuthorityError: handshakes.OUR_AUTHORITY_UNKNOWN,
    tls.TlsUnlistedError: handshakes.UNLISTED,
    tls.TlsExpiredError: handshakes.EXPIRED,
    tls.TlsNotYetValidError: handshakes.NOT_YET_VALID,
    tls.TlsOwnExpiredError: handshakes.OUR_CERTIFICATE_EXPIRED,
    tls.TlsClientCertificateError: handshakes.OUR_CERTIFICATE_REFUSED,
    tls.TlsAlpnError: handshakes.NO_COMMON_PROTOCOL,
}
"""The errors that need no further probes."""


class Failure(Finding, frozen=True, kw_only=True):
    """A finding with the evidence of a failed probe. `needed` and `offered` are names in certificates.

    `fault` is set only if it does not follow from the cause and the two ends.
    """

    cause: RouteCause
    hop: DialStage
    gateway: str = ""
    needed: str = ""
    offered: tuple[str, ...] = ()
    timed_out: bool = False
    """True if the connection stayed open without a response. A gateway without a route closes it."""
    suspects: tuple[SuspectedFault, ...] = ()
    """The faults that the evidence leaves open, if the cause alone does not name one."""
    gateway_of: str = ""
    """The datacenter of the faulty gateway, for causes that occur at either end of a route."""

    @classmethod
    def at(
        cls,
        hop: DialStage,
        cause: RouteCause,
        reason: str,
        remedy: Remedy | None = None,
        **evidence: Any,
    ) -> Self:
        """Returns a failure with the declared remedy, unless one is given. `evidence` has further fields."""
        steps = cause.remedy_for() if remedy is None else remedy
        return cls(
            hop=hop, cause=cause, reason=reason, remedy=steps, severity=cause.severity, **evidence
        )

    def describe(self, row: ProbeFinding) -> ProbeFinding:
        """Returns the row with this failure as its diagnosis. Its place, fault and severity stay."""
        return replace(
            row,
            hop=self.hop.value,
            part=self.cause.part or self.hop.value,
            cause=self.cause.code,
            reason=self.reason,
            remedy=self.advice,
            steps=self.remedy,
            gateway=self.gateway,
            needed_name=self.needed,
            offered_names=self.offered,
            suspects=tuple(suspect.value for suspect in self.suspects),
        )


def chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yields an error and its causes, outermost first."""
    for _ in range(16):
        if error is None:
            return
        yield error
        error = error.__cause__


def is_silent(failure: Failure) -> bool:
    """Returns True if the server behind the gateway sent nothing, so that the cause is unknown."""
    return failure.cause is routes.BEYOND_GATEWAY


def failure_of(error: BaseException, dialled: str = "") -> Failure:
    """Explains a single error. `dialled` is the gateway that a probe has chosen, which its error lacks."""
    hop_error = next((e for e in chain(error) if isinstance(e, HopError)), None)
    gateway = hop_error.gateway if hop_error is not None else ""
    hop = hop_error.hop if hop_error is not None else DialStage.RPC
    reason = hop_error.reason if hop_error is not None else str(error)
    if handshake := next((e for e in chain(error) if isinstance(e, tls.TlsError)), None):
        return _of_tls(handshake, hop, reason, gateway)
    connect = next((e for e in chain(error) if isinstance(e, ConnectError)), None)
    if connect is not None:
        return replace(_of_connect(connect, reason, gateway or dialled), gateway=gateway)
    if hop is DialStage.NO_GATEWAY:
        return Failure.at(hop, routes.NO_GATEWAY, reason, ())
    if hop is DialStage.UNKNOWN_DATACENTER:
        return Failure.at(hop, routes.UNKNOWN_DATACENTER, reason, ())
    return _of_rpc(error, hop, reason, gateway)


def _of_connect(error: ConnectError, reason: str, gateway: str) -> Failure:
    """The history and alerts show the reason without the cause, so it must be a sentence by itself."""
    target = f"the gateway {gateway}" if gateway else error.address or "the server"
    if isinstance(error.__cause__, socket.gaierror):
        cause = routes.UNRESOLVED
        sentence = f"DNS does not resolve the name of {target}"
    elif error.refused:
        cause = routes.GATEWAY_REFUSED
        sentence = f"nothing listens at {target}"
    else:
        cause = routes.GATEWAY_SILENT
        sentence = f"{target} cannot be reached"
    reason = f"{sentence} ({error.detail or reason})"
    return Failure.at(DialStage.DIAL, cause, reason)


def _of_tls(error: tls.TlsError, hop: DialStage, reason: str, gateway: str) -> Failure:
    if isinstance(error, tls.TlsNameError):
        remedy = handshakes.MISSING_NAME.remedy_for(name=Clause(escape_marks(repr(error.needed))))
        failure = Failure.at(
            DialStage.TLS, handshakes.MISSING_NAME, reason, remedy, gateway=gateway
        )
        return replace(failure, needed=error.needed, offered=error.offered)
    if cause := _TLS_CAUSES.get(type(error)):
        hop = DialStage.ALPN if cause is handshakes.NO_COMMON_PROTOCOL else DialStage.TLS
        return Failure.at(hop, cause, reason, gateway=gateway)
    # The peer may reject our certificate after the handshake. The hop is still TLS, not RPC.
    hop = DialStage.TLS if hop is DialStage.RPC else hop
    if isinstance(error, tls.TlsEofError | tls.TlsTimeoutError):
        timed_out = isinstance(error, tls.TlsTimeoutError)
        return Failure.at(
            hop, routes.BEYOND_GATEWAY, reason, (), gateway=gateway, timed_out=timed_out
        )
    return Failure.at(hop, handshakes.NOT_TLS, reason, gateway=gateway)


def denied(
    here: str, primary: str, access: str, reason: str, *, has_token: bool, is_managed: bool
) -> Failure:
    """The primary does not allow our server `operator = "<access>"` on federation states."""
    wanted = Clause(f"a token of {quoted_name(primary)} with {TOKEN_RULES}")
    if not has_token:
        problem = "no replication token is set here"
        remedy = "set acl.tokens.replication on this datacenter's servers to {wanted}"
    elif is_error(reason, AclNotFoundError):
        problem = f"{primary} does not know the replication token that is set here"
        remedy = "correct acl.tokens.replication on this datacenter's servers: {wanted}"
    else:
        problem = f'the replication token lacks operator = "{access}"'
        remedy = "add that permission in {primary}: acl.tokens.replication must be {wanted}"
    reason = (
        f"datacenter {primary} does not allow us to {access} federation states: {reason}; {problem}"
    )
    rules = " ".join(TOKEN_RULES.split("`")[1::2])
    policy = f"replication-{here}"
    steps = (
        *investigate(remedy, primary=primary, wanted=wanted),
        *run(primary, "acl", "policy", "create", "-name", policy, "-rules", rules),
        *run(primary, "acl", "token", "create", "-policy-name", policy),
        *run(here, "acl", "set-agent-token", "replication", SECRET, machines=Machines.EVERY_SERVER),
    )
    if is_managed:
        steps = wait("a listed machine regains its tokens automatically") + provided(NO_HELP, steps)
    return Failure.at(DialStage.ACL, routes.ACL, reason, steps)


def _of_rpc(error: BaseException, hop: DialStage, reason: str, gateway: str) -> Failure:
    if isinstance(error, AccessDeniedError):
        remedy = (
            "correct this server's replication token (`acl.tokens.replication`), which the primary does "
            f"not know: a token with {TOKEN_RULES} there"
            if isinstance(error, AclNotFoundError)
            else "give this server a replication token (`acl.tokens.replication`) with "
            f"{TOKEN_RULES} in the primary datacenter"
        )
        return Failure.at(DialStage.ACL, routes.ACL, reason, investigate(remedy), gateway=gateway)
    if isinstance(error, NoLeaderError):
        return Failure.at(DialStage.RPC, routes.NO_LEADER, reason)
    if isinstance(error, DeadlineError | TimeoutError):
        return Failure.at(
            hop,
            routes.RPC,
            reason or "no answer in time",
            investigate("check the server's load"),
            timed_out=True,
        )
    steps = () if isinstance(error, RemoteError) else routes.RPC.remedy
    return Failure.at(hop, routes.RPC, reason, steps, gateway=gateway)
