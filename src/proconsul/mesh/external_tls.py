"""Reads the TLS files of an external service for both its sidecar and its checks.

The functions block, and raise `ConfigError`.

See docs/design/certificates.md.
"""

import functools
import ssl
from pathlib import Path

from proconsul.mesh.envoy.external_target import ExternalCredentials, ExternalTarget
from proconsul.net import trust
from proconsul.net.pinning import require_certificate
from proconsul.util.errors import ConfigError
from proconsul.util.fingerprints import parse_fingerprint

_ENVOY_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""What Envoy offers in TLS 1.2. With more, the check of a target would pass although all calls fail."""


def credentials_of(target: ExternalTarget) -> ExternalCredentials:
    """Returns the content of the target's files, which is cached until they change."""
    paths = filter(None, (target.ca_file or trust.system_file(), target.cert_file, target.key_file))
    return _read_credentials(target, tuple(map(file_version, paths)))


def context_for(target: ExternalTarget, alpn: str = "") -> ssl.SSLContext:
    """Returns a shared context for connections to the target. `alpn` is separated by commas."""
    return _client_context(credentials_of(target), alpn)


def file_version(path: str) -> tuple[int, ...]:
    """Returns a value that changes with the file. It is empty if the file cannot be found."""
    try:
        status = Path(path).stat()
    except OSError, ValueError:
        return ()
    return status.st_ino, status.st_size, status.st_ctime_ns


@functools.lru_cache(maxsize=128)
def _read_credentials(target: ExternalTarget, _versions: object) -> ExternalCredentials:
    chain = ""
    key = ""
    if target.cert_file or target.key_file:
        chain, key = trust.read_pair(target.cert_file, target.key_file)
    return ExternalCredentials(
        server_name=target.verified_name,
        roots_pem="" if target.pin else _roots(target),
        pin=_pin(target) if target.pin else "",
        chain_pem=chain,
        key_pem=key,
    )


def _roots(target: ExternalTarget) -> str:
    if roots := trust.read_authorities(target.ca_file) or trust.system_authorities():
        return "".join(roots)
    raise ConfigError("this system has no CAs: install ca-certificates, or give a CA file")


def _pin(target: ExternalTarget) -> str:
    if target.ca_file:
        raise ConfigError("give either external_tls_pin or external_tls_ca_file")
    if fingerprint := parse_fingerprint(target.pin):
        return fingerprint
    raise ConfigError("external_tls_pin must be a SHA-256 fingerprint of 64 hexadecimal digits")


@functools.lru_cache(maxsize=128)
def _client_context(credentials: ExternalCredentials, alpn: str) -> ssl.SSLContext:
    context = trust.client_context([credentials.roots_pem], verify=not credentials.pin)
    if credentials.pin:
        require_certificate(context, credentials.pin)
    context.set_ciphers(_ENVOY_CIPHERS)
    context.options |= ssl.OP_LEGACY_SERVER_CONNECT  # Envoy also accepts servers without RFC 5746.
    if credentials.chain_pem:
        trust.load_pair(context, credentials.chain_pem, credentials.key_pem)
    if alpn:
        context.set_alpn_protocols(alpn.split(","))
    return context
