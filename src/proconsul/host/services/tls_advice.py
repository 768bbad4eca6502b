"""Says why the TLS connection of `services add -external` has failed, and which options would help.

The error of a handshake rarely shows the cause: an old device may only close the connection. So a second
handshake accepts any version, cipher and certificate. It sends no data, and its result is only printed.
"""

import socket
import ssl
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

lazy from cryptography import x509

from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.external_tls import context_for
from proconsul.net import trust
from proconsul.util.fingerprints import fingerprint_of

HANDSHAKE_TIMEOUT_S = 3.0
_OLD_VERSIONS = {"SSLv3": "SSL 3", "TLSv1": "TLS 1.0", "TLSv1.1": "TLS 1.1"}
_OLD_VERSION_REASONS = ("UNSUPPORTED_PROTOCOL", "TLSV1_ALERT_PROTOCOL_VERSION")
_WAY_OUT = (
    "Add it with -protocol tcp -tls=false, and let its callers speak TLS to it themselves."
    " The mesh still protects their calls up to this machine"
)


class _Handshake(NamedTuple):
    """What a device has chosen when it could choose anything."""

    version: str
    cipher: str
    certificate: bytes


def explain_failure(target: ExternalTarget, error: BaseException | None) -> str:
    """Returns the cause and the remedy for the `error` of a handshake with the target's settings."""
    shown = _lenient_handshake(target)
    if shown and shown.version in _OLD_VERSIONS:
        version = _OLD_VERSIONS[shown.version]
        return f"It speaks only {version}, and proxies need TLS 1.2 or later. {_WAY_OUT}"
    if getattr(error, "reason", "") in _OLD_VERSION_REASONS:
        return f"It speaks only versions before TLS 1.2, which proxies need. {_WAY_OUT}"
    if isinstance(error, ssl.SSLCertVerificationError):
        return _certificate_advice(target, shown.certificate if shown else b"")
    if shown and shown.cipher not in (row["name"] for row in context_for(target).get_ciphers()):
        return f"It has only old ciphers such as {shown.cipher}, which proxies refuse. {_WAY_OUT}"
    client_advice = (
        "It may refuse the certificate of -tls-cert-file"
        if target.cert_file
        else "If it demands a client certificate, give -tls-cert-file and -tls-key-file"
    )
    if shown:
        return client_advice
    return (
        f"{client_advice}. PostgreSQL and MySQL start TLS within their own protocol: give -tls=false"
        " instead of the -tls options, and let their clients ask for it"
    )


def _certificate_advice(target: ExternalTarget, der: bytes) -> str:
    pin = fingerprint_of(der) if der else "and its SHA-256 fingerprint"
    pinning = (
        "To accept exactly this certificate, compare its fingerprint with the one that the device"
        f" itself shows, and give -tls-pin {pin}"
    )
    if target.pin:
        return f"Its certificate has been replaced, or another machine has answered. {pinning}"
    if defect := _defect(der):
        return f"Its certificate {defect}, so no CA can verify it. {pinning}"
    return (
        "-tls-ca-file must have its CA, and -tls-server-name a name in its certificate"
        f" (now {target.verified_name}). {pinning}"
    )


def _defect(der: bytes) -> str | None:
    """Returns what makes a certificate invalid with any CA and any name."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        if certificate.not_valid_after_utc < datetime.now(UTC):
            return "has expired"
        if certificate.not_valid_before_utc > datetime.now(UTC):
            return "is not valid yet"
        certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return "has only a common name"
    except (
        ValueError,
        x509.InvalidVersion,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ):
        return None
    return None


def _lenient_handshake(target: ExternalTarget) -> _Handshake | None:
    """Offers all versions, and then only the oldest, because some devices refuse an offer of newer ones."""
    for newest in (ssl.TLSVersion.MAXIMUM_SUPPORTED, ssl.TLSVersion.MINIMUM_SUPPORTED):
        context = trust.client_context(verify=False)
        context.set_ciphers("ALL:!aNULL:@SECLEVEL=0")  # codespell:ignore anull
        context.options |= ssl.OP_LEGACY_SERVER_CONNECT
        context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
        context.maximum_version = newest
        if target.cert_file:
            trust.load_pair(context, *trust.read_pair(target.cert_file, target.key_file))
        with (
            suppress(OSError),
            socket.create_connection((target.host, target.port), HANDSHAKE_TIMEOUT_S) as plain,
            context.wrap_socket(plain, server_hostname=target.verified_name) as connection,
        ):
            cipher, _, _ = connection.cipher() or ("", "", 0)
            der = connection.getpeercert(binary_form=True) or b""
            return _Handshake(connection.version() or "", cipher, der)
    return None
