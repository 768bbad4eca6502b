"""Matches a host against a certificate, as Go's `x509.Certificate.VerifyHostname` does.

OpenSSL still verifies the chain. Its own matching is too strict for the names of services: a wildcard
matches no label with an underscore, and needs at least two labels after it, none with an underscore.
"""

import ssl
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Any, override

from proconsul.util.address import is_ip

_X509_HOSTNAME_MISMATCH = 62


def name_matches(needed: str, offered: Sequence[str]) -> bool:
    """Returns True if `needed` is one of the DNS names. `*` matches exactly the first label."""
    needed = needed.lower().rstrip(".")
    _, _, parent = needed.partition(".")
    wildcard = f"*.{parent}"
    for name in offered:
        candidate = name.lower().rstrip(".")
        if name.isascii() and (candidate == needed or (parent and candidate == wildcard)):
            return True
    return False


def require_matching_name(context: ssl.SSLContext) -> None:
    """Makes each handshake of a client's context fail unless the certificate is for `server_hostname`."""
    context.sslobject_class = _VerifyingObject
    context.sslsocket_class = _VerifyingSocket


class _VerifyingObject(ssl.SSLObject):
    @override
    def do_handshake(self) -> None:
        super().do_handshake()
        _verify_name(self)


class _VerifyingSocket(ssl.SSLSocket):
    @override
    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _verify_name(self)


def _verify_name(connection: ssl.SSLObject | ssl.SSLSocket) -> None:
    """Raises `ssl.SSLCertVerificationError`. An IP address never matches a DNS name."""
    host = connection.server_hostname or ""
    certificate: dict[str, Any] = connection.getpeercert() or {}
    kind = "IP Address" if is_ip(host) else "DNS"
    offered = [name for type_, name in certificate.get("subjectAltName", ()) if type_ == kind]
    if is_ip(host):
        is_valid = ip_address(host) in map(ip_address, filter(is_ip, offered))
    else:
        is_valid = bool(host) and name_matches(host, offered)
    if not is_valid:
        reason = f"Hostname mismatch, certificate is not valid for {host!r}"
        error = ssl.SSLCertVerificationError(
            ssl.SSL_ERROR_SSL, f"certificate verify failed: {reason}"
        )
        error.reason = "CERTIFICATE_VERIFY_FAILED"
        error.verify_code = _X509_HOSTNAME_MISMATCH
        error.verify_message = reason
        raise error
