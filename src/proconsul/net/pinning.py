"""Accepts exactly one certificate, which its SHA-256 fingerprint names, as Envoy's `verify_certificate_hash`.

The certificate's issuer, names and dates do not count. The server must still prove that it has the key.
"""

import ssl
from typing import override

from proconsul.util.fingerprints import fingerprint_of


class PinMismatchError(ssl.SSLCertVerificationError):
    """The server has shown another certificate than the pinned one."""


def require_certificate(context: ssl.SSLContext, fingerprint: str) -> None:
    """Makes each handshake of a client's context fail unless the server shows this certificate."""

    def verify(connection: ssl.SSLObject | ssl.SSLSocket) -> None:
        shown = fingerprint_of(connection.getpeercert(binary_form=True) or b"")
        if shown != fingerprint:
            reason = f"the certificate {shown} is not the pinned one"
            raise PinMismatchError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {reason}")

    class PinnedObject(ssl.SSLObject):
        @override
        def do_handshake(self) -> None:
            super().do_handshake()
            verify(self)

    class PinnedSocket(ssl.SSLSocket):
        @override
        def do_handshake(self, block: bool = False) -> None:
            super().do_handshake(block)
            verify(self)

    context.sslobject_class = PinnedObject
    context.sslsocket_class = PinnedSocket
