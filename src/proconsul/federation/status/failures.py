"""Explains why one step towards another datacenter failed, and what to do about it.

`failure_of` looks at a single error. If a connection ends before ServerHello behind a gateway, the error
alone does not show the cause. `federation.status.collector` then makes further probes.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from enum import Enum
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from proconsul.domain.error_decoder import is_error
from proconsul.domain.errors import AccessDeniedError, AclNotFoundError, NoLeaderError
from proconsul.domain.federation.remedies import (
    NO_HELP,
    SECRET,
    Machines,
    Remedy,
    investigate,
    provided,
    remedy_text,
    run,
    wait,
)
from proconsul.federation.status.reports import Probe
from proconsul.net import tls_errors as tls
from proconsul.net.tcp import ConnectError
from proconsul.rpc.dialer import DialStage, HopError
from proconsul.rpc.errors import DeadlineError
from proconsul.server.replication.replicator import TOKEN_RULES
from proconsul.util.errors import RemoteError

ProbeT = TypeVar("ProbeT", bound=Probe)


class Cause(Enum):
    """What is wrong, as far as we know. The values are part of the JSON output."""

    UNKNOWN_DATACENTER = "unknown-datacenter"
    NO_GATEWAY = "no-gateway"
    UNRESOLVED = "name-not-resolved"
    GATEWAY_REFUSED = "gateway-refused"
    GATEWAY_SILENT = "gateway-silent"
    GATEWAY_ROUTES_NOTHING = "gateway-routes-nothing"
    GATEWAY_LACKS_ROUTE = "gateway-lacks-route"
    REMOTE_GATEWAY_UNREACHABLE = "remote-gateway-unreachable"
    REMOTE_SERVERS_UNREACHABLE = "remote-servers-unreachable"
    BEYOND_GATEWAY = "beyond-gateway"
    SERVER_DOWN = "server-down"
    SERVER_UNREACHABLE = "server-unreachable"
    MISSING_NAME = "certificate-lacks-name"
    UNKNOWN_AUTHORITY = "certificate-of-unknown-authority"
    OUR_AUTHORITY_UNKNOWN = "our-certificate-of-unknown-authority"
    UNLISTED = "machine-not-listed"
    EXPIRED = "certificate-expired"
    NOT_YET_VALID = "certificate-not-yet-valid"
    OUR_CERTIFICATE_EXPIRED = "our-certificate-expired"
    OUR_CERTIFICATE_REFUSED = "our-certificate-refused"
    NO_COMMON_PROTOCOL = "no-common-protocol"
    NOT_TLS = "not-tls"
    ACL = "acl"
    NO_LEADER = "no-leader"
    RPC = "rpc"
    GATEWAY_AGENT_DOWN = "gateway-agent-down"
    GATEWAY_TOKEN = "gateway-token"
    SERVERS_NOT_EXPOSED = "servers-not-exposed"
    UNREACHABLE_FROM_OUTSIDE = "unreachable-from-outside"
    NO_RETURN_ROUTE = "no-return-route"
    GOSSIP_KEY = "gossip-key"
    CLOCK_SKEW = "clock-skew"
    PATH_MTU = "path-mtu"
    DETOUR = "detour"
    RELAY_UNREACHABLE = "relay-unreachable"
    GATEWAY_IGNORES_RELAYS = "gateway-ignores-relays"


class Suspect(Enum):
    """A fault that may be behind a cause. The values are part of the JSON output."""

    WAN_ADDRESS = "wrong-wan-address"
    FIREWALL = "firewall"
    GATEWAY_DOWN = "gateway-down"
    SERVERS_DOWN = "servers-down"
    OLD_ROUTES = "old-routes"


_PARTS = {
    Cause.NO_GATEWAY: "gateway",
    Cause.GATEWAY_REFUSED: "gateway",
    Cause.GATEWAY_SILENT: "gateway",
    Cause.GATEWAY_ROUTES_NOTHING: "gateway",
    Cause.REMOTE_GATEWAY_UNREACHABLE: "gateway",
    Cause.REMOTE_SERVERS_UNREACHABLE: "server",
    Cause.SERVER_DOWN: "server",
    Cause.SERVER_UNREACHABLE: "server",
    Cause.UNRESOLVED: "DNS",
    Cause.GATEWAY_AGENT_DOWN: "gateway",
    Cause.GATEWAY_TOKEN: "gateway",
    Cause.SERVERS_NOT_EXPOSED: "gateway",
    Cause.UNREACHABLE_FROM_OUTSIDE: "return route",
    Cause.NO_RETURN_ROUTE: "return route",
    Cause.GOSSIP_KEY: "gossip",
    Cause.CLOCK_SKEW: "clock",
    Cause.PATH_MTU: "link",
    Cause.DETOUR: "link",
    Cause.RELAY_UNREACHABLE: "relay",
    Cause.GATEWAY_IGNORES_RELAYS: "gateway",
}
"""The part that is at fault, where the hop would mislead: a dead remote gateway is noticed at the hop SNI."""
_ONE_CA = (
    "all datacenters need certificates of one CA: compare `ca_file` and `cert_file` on both sides"
)
_TLS_CAUSES: dict[type[tls.TlsError], tuple[Cause, str]] = {
    tls.TlsUnknownAuthorityError: (Cause.UNKNOWN_AUTHORITY, _ONE_CA),
    tls.TlsOwnAuthorityError: (Cause.OUR_AUTHORITY_UNKNOWN, _ONE_CA),
    tls.TlsUnlistedError: (
        Cause.UNLISTED,
        "stop that machine and its gateway, or enrol it again if it should belong",
    ),
    tls.TlsExpiredError: (
        Cause.EXPIRED,
        "renew that server's certificate; if it is not expired, the clock here is wrong",
    ),
    tls.TlsNotYetValidError: (
        Cause.NOT_YET_VALID,
        "the clock of one of the two hosts is wrong: compare them",
    ),
    tls.TlsOwnExpiredError: (
        Cause.OUR_CERTIFICATE_EXPIRED,
        "renew `cert_file` here, or correct the clock of the other host",
    ),
    tls.TlsClientCertificateError: (
        Cause.OUR_CERTIFICATE_REFUSED,
        "check `cert_file` here: the other side wants a certificate of its CA, "
        "valid by its clock, and good for client authentication",
    ),
    tls.TlsAlpnError: (
        Cause.NO_COMMON_PROTOCOL,
        "the peer is not a server of a federation through mesh gateways: check its version, "
        "and set `connect.enable_mesh_gateway_wan_federation` there",
    ),
}
"""The cause and the remedy of each error that needs no further probes."""


class Failure(Struct, frozen=True):
    """A failed step. `needed` and `offered` are names in certificates."""

    hop: DialStage
    cause: Cause
    reason: str
    remedy: Remedy = ()
    gateway: str = ""
    needed: str = ""
    offered: tuple[str, ...] = ()
    timed_out: bool = False
    """True if the connection stayed open without a response. A gateway without a route closes it."""
    suspects: tuple[Suspect, ...] = ()
    """The faults that the evidence leaves open, if the cause alone does not name one."""
    gateway_of: str = ""
    """The datacenter of the faulty gateway, for causes that occur at either end of a route."""
    fault: str = ""
    """The name of the fault, if it does not follow from the cause and the two ends."""

    def describe(self, row: ProbeT) -> ProbeT:
        """Returns a row of the report with the fields of this failure."""
        return replace(
            row,
            hop=self.hop.value,
            part=_PARTS.get(self.cause, self.hop.value),
            cause=self.cause.value,
            reason=self.reason,
            remedy=remedy_text(self.remedy),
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
    return failure.cause is Cause.BEYOND_GATEWAY


def failure_of(error: BaseException) -> Failure:
    """Explains a single error."""
    hop_error = next((e for e in chain(error) if isinstance(e, HopError)), None)
    gateway = hop_error.gateway if hop_error is not None else ""
    hop = hop_error.hop if hop_error is not None else DialStage.RPC
    reason = hop_error.reason if hop_error is not None else str(error)
    if handshake := next((e for e in chain(error) if isinstance(e, tls.TlsError)), None):
        return _of_tls(handshake, hop, reason, gateway)
    connect = next((e for e in chain(error) if isinstance(e, ConnectError)), None)
    if connect is not None:
        return _of_connect(connect, reason, gateway)
    if hop is DialStage.NO_GATEWAY:
        return Failure(hop, Cause.NO_GATEWAY, reason)
    if hop is DialStage.UNKNOWN_DATACENTER:
        return Failure(hop, Cause.UNKNOWN_DATACENTER, reason)
    return _of_rpc(error, hop, reason, gateway)


def _of_connect(error: ConnectError, reason: str, gateway: str) -> Failure:
    if isinstance(error.__cause__, socket.gaierror):
        remedy = "correct the gateway's address, its record in DNS, or the resolver of this server"
        return Failure(DialStage.DIAL, Cause.UNRESOLVED, reason, investigate(remedy), gateway)
    if error.refused:
        return Failure(
            DialStage.DIAL,
            Cause.GATEWAY_REFUSED,
            reason,
            investigate(
                "nothing listens there: start the gateway (its Envoy), or correct its registered "
                "address and port"
            ),
            gateway,
        )
    return Failure(
        DialStage.DIAL,
        Cause.GATEWAY_SILENT,
        reason,
        investigate(
            "check that the host is up, and that no firewall or missing route drops the packets"
        ),
        gateway,
    )


def _of_tls(error: tls.TlsError, hop: DialStage, reason: str, gateway: str) -> Failure:
    if isinstance(error, tls.TlsNameError):
        remedy = f"issue that server a certificate with the name {error.needed!r}"
        names = error.needed, error.offered
        return Failure(
            DialStage.TLS, Cause.MISSING_NAME, reason, investigate(remedy), gateway, *names
        )
    if type(error) in _TLS_CAUSES:
        cause, remedy = _TLS_CAUSES[type(error)]
        hop = DialStage.ALPN if cause is Cause.NO_COMMON_PROTOCOL else DialStage.TLS
        return Failure(hop, cause, reason, investigate(remedy), gateway)
    # The peer may reject our certificate after the handshake. The hop is still TLS, not RPC.
    hop = DialStage.TLS if hop is DialStage.RPC else hop
    if isinstance(error, tls.TlsEofError | tls.TlsTimeoutError):
        timed_out = isinstance(error, tls.TlsTimeoutError)
        return Failure(hop, Cause.BEYOND_GATEWAY, reason, (), gateway, timed_out=timed_out)
    return Failure(
        hop, Cause.NOT_TLS, reason, investigate("check that a mesh gateway listens there"), gateway
    )


def denied(
    here: str, primary: str, access: str, reason: str, *, has_token: bool, is_managed: bool
) -> Failure:
    """The primary does not allow our server `operator = "<access>"` on federation states."""
    wanted = f"a token of {primary} with {TOKEN_RULES}"
    if not has_token:
        problem = "no replication token is set here"
        remedy = f"set acl.tokens.replication on this datacenter's servers to {wanted}"
    elif is_error(reason, AclNotFoundError):
        problem = f"{primary} does not know the replication token that is set here"
        remedy = f"correct acl.tokens.replication on this datacenter's servers: {wanted}"
    else:
        problem = f'the replication token lacks `operator = "{access}"`'
        remedy = f"add that permission in {primary}: acl.tokens.replication must be {wanted}"
    reason = (
        f"datacenter {primary} does not allow us to {access} federation states: {reason}; {problem}"
    )
    rules = " ".join(TOKEN_RULES.split("`")[1::2])
    policy = f"replication-{here}"
    steps = (
        *investigate(remedy),
        *run(primary, "acl", "policy", "create", "-name", policy, "-rules", rules),
        *run(primary, "acl", "token", "create", "-policy-name", policy),
        *run(here, "acl", "set-agent-token", "replication", SECRET, machines=Machines.EVERY_SERVER),
    )
    if is_managed:
        steps = wait("a listed machine regains its tokens automatically") + provided(NO_HELP, steps)
    return Failure(DialStage.ACL, Cause.ACL, reason, steps)


def _of_rpc(error: BaseException, hop: DialStage, reason: str, gateway: str) -> Failure:
    if isinstance(error, AccessDeniedError):
        remedy = (
            "correct this server's replication token (`acl.tokens.replication`), which the primary does "
            f"not know: a token with {TOKEN_RULES} there"
            if isinstance(error, AclNotFoundError)
            else "give this server a replication token (`acl.tokens.replication`) with "
            f"{TOKEN_RULES} in the primary datacenter"
        )
        return Failure(DialStage.ACL, Cause.ACL, reason, investigate(remedy), gateway)
    if isinstance(error, NoLeaderError):
        return Failure(
            DialStage.RPC,
            Cause.NO_LEADER,
            reason,
            investigate(
                "the datacenter has no leader: start its servers. On one that runs, `proconsul operator raft"
                " recover -dry-run` shows which are missing. If another one has a leader, ask that one"
            ),
        )
    if isinstance(error, DeadlineError | TimeoutError):
        return Failure(
            hop,
            Cause.RPC,
            reason or "no answer in time",
            investigate("check the server's load"),
            timed_out=True,
        )
    steps = () if isinstance(error, RemoteError) else investigate("look at the server's log")
    return Failure(hop, Cause.RPC, reason, steps, gateway)
