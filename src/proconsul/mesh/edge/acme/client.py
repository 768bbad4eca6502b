"""Talks to a CA with the `acme` library, which takes long to import: use `runtime.workers.load`.

Each conversation has its own thread and deadline, and keeps no state. The gateways respond to all challenges
of the account, so nothing is published during an order.
"""

import asyncio
from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from typing import Any, cast, override

from acme import challenges, crypto_util, errors, messages
from acme.client import ClientNetwork, ClientV2
from cryptography import x509
from josepy.b64 import b64encode
from josepy.json_util import field
from josepy.jwa import ES256
from josepy.jwk import JWKEC
from requests import Response

from proconsul import VERSION
from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.mesh.edge.acme.transport import LoopAdapter
from proconsul.net.http.json_client import trusting
from proconsul.pki.certificates import load_key
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.workers import WorkerPool
from proconsul.util.printable import plain_name, plain_text
from proconsul.util.provider_errors import QUOTED_CHARS_MAX, quoted

ORDER_S = 300.0
"""An order of 100 names takes over 300 requests."""
_VALIDATION_REMEDIES = {
    "dns": "Point the name's A or AAAA records at the gateways",
    "connection": "Point the name's A and AAAA records at the gateways, and let the CA reach a plain "
    "HTTP listener at their port 80",
    "unauthorized": "Check that port 80 of each address of the name leads to an API gateway of this "
    "federation, and that its datacenter replicates from the primary",
    "caa": "Allow this CA in the name's CAA records",
}
_ORDER_REMEDIES = {
    "rejectedIdentifier": "Remove the name from Hostnames, or use another CA",
    "invalidContact": "Correct Email",
    "externalAccountRequired": "proconsul has no external account binding, so use another CA",
}


class _Renewal(messages.NewOrder):
    replaces: str = field("replaces")


class _Network(ClientNetwork):
    replaces = ""
    """The ID of the certificate that a new order renews. The library lacks this field (RFC 9773)."""

    @override
    def post(self, url: str, obj: Any, *args: Any, **kwargs: Any) -> Response:
        """Orders without `replaces` if the CA refuses it, as it does after an abandoned order."""
        if self.replaces and isinstance(obj, messages.NewOrder):
            renewal = _Renewal(identifiers=obj.identifiers, replaces=self.replaces)
            try:
                return self._post_with_nonces(url, renewal, *args, **kwargs)
            except (errors.ConflictError, messages.Error) as error:
                if isinstance(error, messages.Error) and error.code == "rateLimited":
                    raise
        return self._post_with_nonces(url, obj, *args, **kwargs)

    def _post_with_nonces(self, *args: Any, **kwargs: Any) -> Response:
        """Tries four nonces, where the library tries two. A CA may reject any (RFC 8555, section 6.5)."""
        try:
            return super().post(*args, **kwargs)
        except messages.Error as error:
            if error.code != "badNonce":
                raise
        return super().post(*args, **kwargs)


class AcmeClient:
    """The CA of one entry. Its coroutines raise only `OrderError`, and can be cancelled."""

    def __init__(self, entry: AcmeCertificateConfigEntry, account_key_pem: str) -> None:
        self._entry = entry
        self._key = JWKEC(key=load_key(account_key_pem))
        self.thumbprint = b64encode(self._key.thumbprint()).decode()

    async def order(self, key_pem: str, replaced_pem: str = "") -> str:
        """Orders a certificate for the key. Returns the CA's response, unchecked.

        Let's Encrypt exempts a timely renewal from its rate limits if it names the replaced certificate.
        """
        return await self._converse(partial(self._order, key_pem, replaced_pem))

    async def suggested_renewal(self, chain_pem: str) -> float | None:
        """Returns a Unix time in the CA's window for the renewal (RFC 9773), or None if it has none."""
        time, _ = await self._converse(lambda client: client.renewal_time(chain_pem.encode()))
        return time.timestamp() if time else None

    async def _converse[T](self, conversation: Callable[[ClientV2], T]) -> T:
        try:
            tls = trusting(self._entry.ca_bundle)
        except ValueError as error:
            raise OrderError(f"CABundle cannot be used, because {error}") from error
        async with TaskScope("acme") as scope:
            adapter = LoopAdapter(scope, tls, ORDER_S)
            thread = WorkerPool("acme", idle_s=0)
            try:
                async with asyncio.timeout(ORDER_S):
                    return await thread.run(lambda: conversation(self._connect(adapter)))
            except Exception as error:  # A malformed response can raise anything in the library.
                raise OrderError(_explain(error), adapter.retry_after_s) from error

    def _connect(self, adapter: LoopAdapter) -> ClientV2:
        network = _Network(self._key, alg=ES256, user_agent=f"proconsul/{VERSION}")
        network.session.trust_env = False  # Otherwise it would send the passwords in `.netrc`.
        network.session.adapters.clear()  # No response may lead to plain HTTP.
        network.session.mount("https://", adapter)
        return ClientV2(ClientV2.get_directory(self._entry.directory, network), network)

    def _order(self, key_pem: str, replaced_pem: str, client: ClientV2) -> str:
        deadline = datetime.now() + timedelta(seconds=ORDER_S)  # noqa: DTZ005 - as in the library
        self._register(client)
        if replaced_pem and "renewalInfo" in client.directory.to_partial_json():
            cast("_Network", client.net).replaces = _certificate_id(replaced_pem)
        order = client.new_order(crypto_util.make_csr(key_pem.encode(), self._entry.hostnames))
        for authorization in order.authorizations:
            if authorization.body.status != messages.STATUS_PENDING:
                continue
            challenge = _http_challenge(authorization.body)
            if challenge.status == messages.STATUS_PENDING:  # A former leader may have started it.
                client.answer_challenge(challenge, challenge.response(self._key))
        return client.poll_and_finalize(order, deadline).fullchain_pem or ""

    def _register(self, client: ClientV2) -> None:
        if client.external_account_required():  # Not every CA says so in its error.
            raise OrderError(
                "the CA demands external account binding, which proconsul lacks: use another CA, or "
                "write an inline-certificate"
            )
        registration = messages.NewRegistration.from_data(
            email=self._entry.email or None, terms_of_service_agreed=self._entry.agree_to_terms
        )
        try:
            client.new_account(registration)
        except errors.ConflictError as existing:
            client.net.account = messages.RegistrationResource(
                uri=existing.location, body=messages.Registration()
            )


def _certificate_id(chain_pem: str) -> str:
    """Returns the ID of the first certificate (RFC 9773, section 4.1), or "" if it can have none."""
    leaf = x509.load_pem_x509_certificate(chain_pem.encode())
    serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
    for extension in leaf.extensions:
        if (
            isinstance(issuer := extension.value, x509.AuthorityKeyIdentifier)
            and issuer.key_identifier
        ):
            return f"{b64encode(issuer.key_identifier).decode()}.{b64encode(serial).decode()}"
    return ""


def _http_challenge(authorization: messages.Authorization) -> messages.ChallengeBody:
    for challenge in authorization.challenges or ():
        if isinstance(challenge.chall, challenges.HTTP01):
            return challenge
    raise OrderError("the CA does not offer the challenge HTTP-01: enable it, or use another CA")


def _explain(error: Exception) -> str:
    """Returns what has happened, and what to do."""
    match error:
        case OrderError():
            return str(error)
        case errors.ValidationError(failed_authzrs=[first, *others]):
            problem = next(row.error for row in first.body.challenges if row.error is not None)
            name = first.body.identifier.value if first.body.identifier else "a name"
            more = f" and {len(others)} more" if others else ""
            reason = _explain_problem(problem, _VALIDATION_REMEDIES)
            return f"the CA could not validate {plain_name(name)}{more}: {reason}"
        case errors.IssuanceError(error=problem) | (messages.Error() as problem):
            return f"the CA has refused the order: {_explain_problem(problem, _ORDER_REMEDIES)}"
        case errors.ClientError(args=[Response() as response]):
            return f"{response.url} has responded with status {response.status_code}"
        case TimeoutError() | errors.TimeoutError():
            return f"the CA has not completed the order within {ORDER_S:g} s"
        case _:
            return f"the CA's response is not valid ACME ({type(error).__name__}): check Directory"


def _explain_problem(problem: messages.Error, remedies: dict[str, str]) -> str:
    text = plain_text(quoted(str(problem.detail or problem.title)), QUOTED_CHARS_MAX)
    detail = f"{text} ({problem.code or 'unknown error'})"
    remedy = remedies.get(problem.code or "")
    return f"{detail}. {remedy}. Then write the entry again to retry" if remedy else detail
