"""The new machine's side of enrolment (docs/design/certificates.md). It writes no files.

A first connection fetches the root certificates without any trust, as kubeadm's discovery does. The secret
travels on a second one, after OpenSSL has verified a server's certificate against a pinned root.

The errors of an unverified peer are neither shown nor final, since it may be another host with the same
private address.
"""

import asyncio
import random
from collections.abc import Sequence
from contextlib import suppress

from msgspec import Struct

from proconsul.domain.base import encode
from proconsul.domain.enrolment.invitations import InvitationLine, RedeemRequest
from proconsul.domain.enrolment.machines import Applicant, Enrolment
from proconsul.domain.errors import EnrolmentRefusedError
from proconsul.domain.federation.server_names import server_name
from proconsul.enrolment.validation import check_enrolment
from proconsul.net.http_proxy import proxy_name
from proconsul.net.tcp import connect
from proconsul.net.tls import client_handshake
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.net.tls_errors import (
    TlsAlpnError,
    TlsEofError,
    TlsExpiredError,
    TlsNameError,
    TlsUnknownAuthorityError,
)
from proconsul.pki.pins import pinned_roots
from proconsul.rpc import methods
from proconsul.rpc.admission import decode_response
from proconsul.rpc.client.connection import RpcClientStream
from proconsul.rpc.server.enrolment import ALPN, CALL_S
from proconsul.rpc.table import Empty, Method
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.util.gourl import Url

CONNECT_S = 5.0
STAGGER_S = 0.25
"""The delay before the next address is tried beside the earlier ones (RFC 8305)."""
RETRY_S = 1.0
RESPONSE_BYTES_MAX = 64 << 20
"""A server receives the membership record, which has about 600 bytes for each machine."""
_EXPLANATIONS: dict[type[Exception], str] = {
    TimeoutError: "no response",
    TlsAlpnError: "it does not accept invitations",
    TlsEofError: "it closed the connection: it is busy, or a gateway that reaches no server",
    TlsExpiredError: "its certificate is not valid at this time: compare the clocks",
    TlsNameError: "it is not a server of the expected datacenter",
    TlsUnknownAuthorityError: (
        "its CA is not the one in the invitation: if the CA was rotated, create a new invitation"
    ),
}


class NoServerReachedError(ProconsulError):
    """The invitation was not sent, so it was not used."""


class _Contact(Struct, frozen=True):
    address: Address
    name: str
    """Gateways route by this name, and the server's certificate must contain it."""
    proxy: Url | None = None


async def enrol(
    line: InvitationLine,
    applicant: Applicant,
    via: Sequence[Address] = (),
    timeout_s: float = 20.0,
    *,
    proxy: Url | None = None,
) -> Enrolment:
    """Redeems an invitation. Repeating the call with the same key costs no further use.

    `via` has further addresses of servers or gateways. Failures that may pass are retried for `timeout_s`.
    The primary's gateways are dialled through `proxy`, and the datacenter's own servers directly.
    Raises `EnrolmentRefusedError`, or `ProconsulError` with the last failure at each address, or
    `DomainError` for an invalid response.
    """
    applicant.validate()
    request = RedeemRequest(line.secret, applicant, line.primary_datacenter)
    failures = dict.fromkeys(_contacts(line, via, proxy), _EXPLANATIONS[TimeoutError])
    outcome: asyncio.Future[Enrolment] = asyncio.get_running_loop().create_future()
    may_be_used = False
    in_flight = 0
    refusals: list[EnrolmentRefusedError] = []

    async def redeem(contact: _Contact, roots: tuple[str, ...]) -> None:
        nonlocal may_be_used, in_flight
        may_be_used = True
        in_flight = in_flight + 1
        try:
            enrolment = await _call(contact, roots, methods.INVITATION_REDEEM, request)
            if not outcome.done():
                outcome.set_result(enrolment)
        except EnrolmentRefusedError as error:
            refusals.append(error)
        finally:
            # The caller discards its key after a refusal, so no other attempt may still enrol that key.
            in_flight -= 1
            if refusals and not in_flight and not outcome.done():
                outcome.set_exception(refusals[0])

    async def keep_trying(contact: _Contact, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        while not outcome.done() and not refusals:
            try:
                roots = await _fetch_roots(contact, line.pins)
                if not refusals:
                    await redeem(contact, roots)
            except (ProconsulError, TimeoutError, ValueError) as error:
                failures[contact] = _EXPLANATIONS.get(type(error), str(error))
                await asyncio.sleep(RETRY_S * random.uniform(0.5, 1.5))

    async with TaskScope("enrolment") as scope:
        for position, contact in enumerate(failures):
            _ = scope.spawn("contact", keep_trying(contact, position * STAGGER_S))
        with suppress(TimeoutError):
            enrolment = await asyncio.wait_for(outcome, timeout_s)
            check_enrolment(enrolment, line, applicant)
            return enrolment
    if refusals:
        raise ProconsulError(str(refusals[0]))
    lines = [f"  {host_port(to.address)} ({to.name}): {why}\n" for to, why in failures.items()]
    route = f", the latter through {proxy_name(proxy)}" if proxy else ""
    obstacle = "-http-proxy is right" if proxy else "the firewall allows it"
    raise (ProconsulError if may_be_used else NoServerReachedError)(
        f"no server has enrolled this machine:\n{''.join(lines)}"
        f"It must reach a server of {line.datacenter} or a gateway of {line.primary_datacenter}{route}."
        f" Check that one runs and that {obstacle}, or name one with -via HOST:PORT. Then repeat"
        " the command"
    )


def _contacts(line: InvitationLine, via: Sequence[Address], proxy: Url | None) -> list[_Contact]:
    own = server_name(line.datacenter, line.domain)
    primary = server_name(line.primary_datacenter, line.domain)
    return [
        *(_Contact(address, *to) for address in via for to in ((own, None), (primary, proxy))),
        *(_Contact(address, own) for address in line.servers),
        *(_Contact(address, primary, proxy) for address in line.gateways),
    ]


async def _fetch_roots(contact: _Contact, pins: Sequence[bytes]) -> tuple[str, ...]:
    try:
        offered = await _call(contact, (), methods.ENROLMENT_ROOTS, Empty())
    except RemoteError:
        # The peer is not authenticated, so its message must not reach the operator as advice.
        raise ProconsulError("it did not send its CA certificates") from None
    if not (roots := pinned_roots(offered, pins)):
        raise TlsUnknownAuthorityError("no pinned root")
    return roots


async def _call[RequestT, ResponseT](
    contact: _Contact,
    roots: tuple[str, ...],
    method: Method[RequestT, ResponseT],
    request: RequestT,
) -> ResponseT:
    """Makes one call on a new connection. Without `roots`, the peer is not verified."""
    deadline = asyncio.get_running_loop().time() + CONNECT_S
    stream = await connect(contact.address, deadline, proxy=contact.proxy)
    try:
        secure = await client_handshake(
            stream,
            TlsContexts(TlsConfig(ca_pems=roots)).client(verify=bool(roots), alpn=ALPN),
            deadline=deadline,
            server_name=contact.name,
            needed_name=contact.name if roots else None,
            alpn=ALPN,
        )
        async with asyncio.timeout(CALL_S):
            body = await RpcClientStream(secure, RESPONSE_BYTES_MAX).call(
                method.name, encode(request)
            )
        return await decode_response(method, body)
    finally:
        stream.abort()
