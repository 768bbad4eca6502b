"""The reasons why a TLS handshake can fail, as types. `federation status` explains each of them."""

import ssl
from collections.abc import Sequence

from proconsul.net.buffer import StreamError

_X509_NOT_YET_VALID = 9
_X509_EXPIRED = 10
_X509_SIGNATURE = 7
_X509_UNKNOWN_CA = frozenset({2, 18, 19, 20, 21, 27})

_NO_CLIENT_CERTIFICATE = frozenset(
    {
        "PEER_DID_NOT_RETURN_A_CERTIFICATE",
        "TLSV13_ALERT_CERTIFICATE_REQUIRED",
        "TLSV1_CERTIFICATE_REQUIRED",
    }
)
_REMOTE_UNKNOWN_CA = frozenset({"TLSV1_ALERT_UNKNOWN_CA"})
_REMOTE_EXPIRED = frozenset({"SSLV3_ALERT_CERTIFICATE_EXPIRED"})
_REMOTE_REJECTED = frozenset(
    {"SSLV3_ALERT_BAD_CERTIFICATE", "SSLV3_ALERT_CERTIFICATE_UNKNOWN", "TLSV1_ALERT_ACCESS_DENIED"}
)
_NO_ALPN = frozenset({"TLSV1_ALERT_NO_APPLICATION_PROTOCOL"})
_NO_NAME = frozenset({"TLSV1_UNRECOGNIZED_NAME"})
_NOT_TLS = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG"})


class TlsError(StreamError):
    """The TLS handshake failed, or later the TLS stream."""


class TlsNameError(TlsError):
    """The certificate is valid, but not for the expected name."""

    def __init__(self, needed: str, offered: Sequence[str]) -> None:
        names = ", ".join(offered) or "none"
        super().__init__(
            f"certificate is not valid for {needed!r}; it is valid for: {names}. "
            "Issue the peer a certificate with that name (`tls cert create -server -node ...`)"
        )
        self.needed = needed
        self.offered = tuple(offered)


class TlsUnlistedError(TlsError):
    """The certificate is valid, but the membership record does not admit its key."""

    def __init__(self, refusal: str) -> None:
        super().__init__(f"refusing {refusal}; see `proconsul machines list`")


class TlsUnknownAuthorityError(TlsError):
    """The verifying side does not know the CA that signed the certificate."""


class TlsOwnAuthorityError(TlsUnknownAuthorityError):
    """The peer does not know the CA of our certificate."""


class TlsExpiredError(TlsError):
    """A certificate has expired or is not valid yet."""


class TlsNotYetValidError(TlsExpiredError):
    """The peer's certificate is not valid yet."""


class TlsOwnExpiredError(TlsExpiredError):
    """The peer found our certificate expired."""


class TlsClientCertificateError(TlsError):
    """A client certificate is required, but was not sent or not accepted."""


class TlsEofError(TlsError):
    """The connection ended during the handshake. Behind a gateway, this means that it refused the SNI."""

    def __init__(self, message: str, *, before_server_hello: bool = False) -> None:
        super().__init__(message)
        self.before_server_hello = before_server_hello


class TlsUnservedNameError(TlsError):
    """The peer has no certificate for the name that we asked for (SNI)."""


class TlsAlpnError(TlsError):
    """The peers have no application protocol in common."""


class TlsProtocolError(TlsError):
    """The peer does not speak TLS, or there is no common version or cipher."""


class TlsHandshakeAlertError(TlsProtocolError):
    """The peer sent the alert `handshake_failure`. In TLS 1.2, it may miss a client certificate."""


class TlsTimeoutError(TlsError):
    """The handshake did not end before its deadline."""


def translate(error: ssl.SSLError) -> TlsError:
    """Converts OpenSSL's error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        text = f"peer's certificate was refused: {error.verify_message}"
        if error.verify_code == _X509_NOT_YET_VALID:
            return TlsNotYetValidError(text)
        if error.verify_code == _X509_EXPIRED:
            return TlsExpiredError(text)
        if error.verify_code in _X509_UNKNOWN_CA:
            return TlsUnknownAuthorityError(f"{text} (signed by an unknown CA)")
        if error.verify_code == _X509_SIGNATURE:
            text += (
                " (signed by another CA than the trusted one of that name. If a CA is being replaced,"
                " give the new one another name, or its certificates an authority key identifier)"
            )
        return TlsError(text)
    reason = error.reason or str(error)
    if reason in _NO_CLIENT_CERTIFICATE:
        return TlsClientCertificateError("a client certificate is required and was not given")
    if reason in _REMOTE_UNKNOWN_CA:
        return TlsOwnAuthorityError("the peer does not know the CA of our certificate")
    if reason in _REMOTE_EXPIRED:
        return TlsOwnExpiredError("the peer found our certificate expired")
    if reason in _REMOTE_REJECTED:
        return TlsClientCertificateError("the peer refused our certificate, or misses one")
    if reason in _NO_ALPN:
        return TlsAlpnError("the peer accepts none of the application protocols offered")
    if reason in _NO_NAME:
        return TlsUnservedNameError("the peer does not serve the name asked for (SNI)")
    if reason in _NOT_TLS:
        return TlsProtocolError("the peer does not speak TLS on this port")
    kind = TlsHandshakeAlertError if reason == "SSLV3_ALERT_HANDSHAKE_FAILURE" else TlsProtocolError
    return kind(f"TLS failed: {reason.replace('_', ' ').lower()}")
