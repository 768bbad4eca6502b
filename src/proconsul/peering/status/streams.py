"""Finds out why a peering has no stream, and how to fix that. There is no I/O here.

Only the dialer learns why its attempts fail. The acceptor sees refused callers, but cannot identify them.
"""

from proconsul.domain.diagnosis.causes import peering as causes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.federation.remedies import (
    NO_HELP,
    Clause,
    Remedy,
    allow_tcp,
    fill_note,
    investigate,
    provided,
)
from proconsul.domain.peering import remedies
from proconsul.domain.peering.types import DELETING, TERMINATED
from proconsul.peering.status.facts import Connection, LocalSide
from proconsul.peering.status.report import listed, quoted
from proconsul.peering.tracker import StreamFailure, StreamFault
from proconsul.util.quoting import quoted_name

UNTRUSTED_ATTEMPTS_MIN = 5
"""A starting server of Consul shows the certificate from its files for some seconds."""
_NEEDS_NEW_TOKEN = {
    StreamFault.TOKEN_REFUSED: (
        causes.TOKEN_REFUSED,
        "the peer refuses the token: it was used already, or a newer token or a deletion has revoked it",
    ),
    StreamFault.SECRET_REFUSED: (
        causes.SECRET_REFUSED,
        "the peer refuses our secret: one side was restored from a snapshot, or another cluster has"
        " used a newer token",
    ),
    StreamFault.UNKNOWN_PEERING: (
        causes.UNKNOWN_AT_PEER,
        "the peer does not know this peering: it was deleted there, or lost in a restore",
    ),
    StreamFault.UNTRUSTED: (
        causes.UNTRUSTED,
        "our trust bundle is out of date, or another cluster has the peer's address: the server's"
        " certificate does not verify",
    ),
}


def stream_problem(local: LocalSide, connection: Connection) -> Finding | None:
    """Returns None exactly if the stream is known to be connected."""
    peering = connection.peering
    stream = connection.stream
    here = local.datacenter
    if peering.state == DELETING:
        return causes.DELETING.found("the peering was deleted here")
    if peering.state == TERMINATED:
        remedy = remedies.peer_anew(here, peering.name, is_dialer=peering.is_dialer)
        # Consul sends the same message in both cases.
        reason = "the peer has deleted the peering, or has lost it in a restore"
        return causes.TERMINATED.found(reason, remedy=remedy)
    if not peering.is_live:
        return causes.UNKNOWN_STATE.found(
            f"a later version gave the peering the state {peering.state}, so the peer has no access",
            remedy=remedies.peer_anew(here, peering.name, is_dialer=peering.is_dialer),
        )
    if stream is None:
        return causes.UNCHECKED.found(
            f"the leader of {here} did not report on the stream: there is none, or it runs Consul",
            datacenter=here,
            peer=peering.name,
        )
    if stream.is_connected:
        return None
    if peering.is_dialer:
        return _of_dialer(local, connection, stream.failure)
    return _of_acceptor(local, connection, stream.failure, stream.refused_attempt)


def _of_dialer(local: LocalSide, connection: Connection, failure: StreamFailure | None) -> Finding:
    peer = connection.peering.name
    renew = remedies.new_token(local.datacenter, peer, is_dialer=True)
    if (
        failure
        and failure.cause is StreamFault.UNTRUSTED
        and failure.count < UNTRUSTED_ATTEMPTS_MIN
    ):
        return _broken(peer, failure)
    if failure and failure.cause in _NEEDS_NEW_TOKEN:
        cause, reason = _NEEDS_NEW_TOKEN[failure.cause]
        return cause.found(reason, datacenter=local.datacenter, peer=peer)
    # The token is not stored, so the leader cannot repeat an exchange that has failed.
    then = () if connection.has_secret else remedies.establish(local.datacenter, peer)
    if problem := _without_gateway(local, then):
        return problem
    if failure and failure.cause in {StreamFault.UNREACHABLE, StreamFault.NO_LOCAL_GATEWAY}:
        return _unreachable(local, connection, failure, then, renew)
    if not connection.has_secret:
        return causes.NOT_ESTABLISHED.found(
            "no token has been exchanged for a secret", datacenter=local.datacenter, peer=peer
        )
    if failure is None:
        return causes.CONNECTING.found("there is no stream yet")
    if failure.cause is StreamFault.NO_LEADER:
        reason = "the peer's servers respond, but none of them as the leader"
        return causes.NO_PEER_LEADER.found(reason, peer=peer)
    return _broken(peer, failure)


def _unreachable(
    local: LocalSide, connection: Connection, failure: StreamFailure, then: Remedy, renew: Remedy
) -> Finding:
    """A gateway closes the connection both if it has no route and if the next hop is down."""
    here = local.datacenter
    peer = connection.peering.name
    addresses = listed([quoted(address) for address in connection.peering.addresses])
    source = f"the servers of {here}"
    route = "directly"
    of_gateway = Remedy()
    if local.through_gateways:
        source = f"the mesh gateways of {here}"
        route = "through our mesh gateways"
        of_gateway = provided(
            "our gateway's /clusters lists none of these addresses",
            investigate(
                "read in its agent's log why the route is left out. Beside servers of Consul, its"
                ' token needs peering = "read"'
            ),
        )
    return causes.UNREACHABLE.found(
        f"no TLS handshake with the peer succeeds {route}: {quoted(failure.detail)}",
        remedy=allow_tcp(here, source, addresses)
        + then
        + of_gateway
        + provided("the fault is behind these addresses", remedies.ask_peer(peer))
        + provided("the peer has other addresses now, or has lost its last peering", renew),
    )


def _of_acceptor(
    local: LocalSide,
    connection: Connection,
    failure: StreamFailure | None,
    refused: StreamFailure | None,
) -> Finding:
    peer = connection.peering.name
    renew = remedies.new_token(local.datacenter, peer, is_dialer=False)
    if problem := _without_gateway(local, ()):
        return problem
    if refused and refused.cause is StreamFault.TOKEN_REFUSED:
        reason = (
            "a caller has presented a token that was used already, or that a newer one has revoked"
        )
        return causes.TOKEN_REFUSED.found(reason, remedy=renew)
    if refused:
        reason = "a caller has presented a wrong secret, as the peer does if one side was restored"
        return causes.SECRET_REFUSED.found(reason, remedy=renew)
    if connection.has_token:
        use = causes.TOKEN_UNUSED.remedy_for(peer=peer)
        return causes.TOKEN_UNUSED.found(
            "the token has not been used yet",
            remedy=use + _open_our_port(local) + provided("the token is lost", renew),
        )
    if failure and failure.cause is StreamFault.PROTOCOL:
        return _broken(peer, failure)
    if not local.addresses:
        remedy = causes.NO_ADDRESS.remedy_for(datacenter=local.datacenter)
        reason = "no server has a port for peers, so only external addresses of a token can work"
        return causes.NO_ADDRESS.found(reason, remedy=remedy + provided(NO_HELP, renew))
    addresses = {"addresses": Clause(_own_addresses(local))}
    lost = fill_note("the peer has lost the peering, or dials none of {addresses}", addresses)
    return causes.NOT_DIALED.found(
        "the peer does not connect, and only the peer knows why",
        remedy=remedies.ask_peer(peer) + _open_our_port(local) + provided(lost, renew),
    )


def _own_addresses(local: LocalSide) -> str:
    return listed([quoted_name(address) for address in local.addresses])


def _open_our_port(local: LocalSide) -> Remedy:
    """The dialer cannot tell a firewall behind our gateways from one in front of them."""
    here = local.datacenter
    if local.through_gateways:
        remedy = allow_tcp(here, "the peer", _own_addresses(local)) + allow_tcp(
            here, f"the mesh gateways of {here}", "port 8503 (ports.grpc_tls) of its servers"
        )
    else:
        remedy = investigate(
            "let it reach port 8503 (ports.grpc_tls) of the servers of {here}, or repeat"
            " `peering generate-token` and `peering establish` with -through-gateways",
            here=here,
        )
    return provided("the peer cannot connect", remedy)


def _without_gateway(local: LocalSide, then: Remedy) -> Finding | None:
    if not local.through_gateways or local.healthy_gateways:
        return None
    return causes.NO_STREAM_GATEWAY.found(
        f"PeerThroughMeshGateways is set, but {local.datacenter} has no healthy mesh gateway",
        remedy=remedies.start_gateway(local.datacenter, is_registered=bool(local.gateways)) + then,
    )


def _broken(peer: str, failure: StreamFailure) -> Finding:
    return causes.STREAM_BROKEN.found(
        f"the stream is down ({failure.cause}): {quoted(failure.detail)}",
        peer=peer,
    )
