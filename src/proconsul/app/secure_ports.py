"""The certificate that an agent shows to people and proxies: at its HTTPS port, and for gRPC.

Ports between agents have contexts of their own (`net.tls_config`). As in Consul 1.8, `ports.grpc`
speaks TLS wherever HTTPS is on. Later versions have `ports.grpc_tls` beside it; with that one set,
`ports.grpc` is plain as it is there. Unix sockets are always plain: nothing can listen in on them.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from pathlib import Path

from proconsul.agent.certificates import AGENT_METRIC, RENEW_FILES, Use
from proconsul.agent.mesh.auto_encrypt import AutoEncrypt
from proconsul.config.model import AgentConfig, ListenAddress, Tls
from proconsul.config.tls import openssl_ciphers
from proconsul.net import trust
from proconsul.net.http.tls_listener import ALPN
from proconsul.net.tls_config import VERSIONS, AutoTls
from proconsul.util.errors import ConfigError

log = logging.getLogger("proconsul.agent")


def grpc_addresses(config: AgentConfig) -> tuple[list[ListenAddress], list[ListenAddress]]:
    """The addresses at which gRPC speaks plain text, and those at which it speaks TLS."""
    plain, secure = list(config.addresses.grpc), list(config.addresses.grpc_tls)
    if config.addresses.https and not secure:
        secure = [address for address in plain if not isinstance(address, str)]
        plain = [address for address in plain if isinstance(address, str)]
    return plain, secure


def https_context(tls: Tls, auto: AutoTls | None = None) -> ssl.SSLContext:
    """TLS of the HTTPS port. `auto` has the certificates of AutoEncrypt. Raises `ConfigError`."""
    if not tls.has_certificate and auto is None:
        raise ConfigError(
            "ports.https and ports.grpc_tls need cert_file and key_file: set both, or disable the port"
        )
    auto = auto or AutoTls()
    authorities = (*trust.read_authorities(tls.ca_file, tls.ca_path), *auto.ca_pems)
    context = trust.server_context(authorities, verify=tls.verifies_incoming_https)
    context.set_alpn_protocols(ALPN)
    context.minimum_version = VERSIONS[tls.min_version]
    if ciphers := openssl_ciphers(tls.cipher_suites):
        context.set_ciphers(ciphers)
    if tls.has_certificate:
        trust.load_pair(context, *trust.read_pair(tls.cert_file, tls.key_file))
    else:
        trust.load_pair(context, auto.cert_pem, auto.key_pem)
    return context


class SecurePorts:
    """The certificate of the configuration's files, or else the one that AutoEncrypt got."""

    def __init__(self, tls: Tls, automatic: AutoEncrypt | None) -> None:
        """Raises `ConfigError`."""
        self._automatic = automatic
        self.reloaded = asyncio.Event()
        """Set whenever the certificate may have changed. The gRPC server clears it."""
        self.reload(tls)
        if automatic is not None:
            automatic.on_change = lambda _: self.renewed()

    def https(self) -> ssl.SSLContext:
        """For HTTPS connections made from now on."""
        return self._https

    def certificate(self) -> tuple[bytes, bytes]:
        """Certificate chain and key in PEM, for gRPC connections made from now on."""
        return self._pair

    def use(self) -> Use:
        """Lets the agent warn before this certificate ends."""
        return Use(
            "HTTPS and gRPC",
            AGENT_METRIC,
            RENEW_FILES,
            lambda: self._pair[0].decode("ascii", "replace"),
        )

    def reload(self, tls: Tls) -> None:
        """Read the files again. If that fails, it raises `ConfigError` and changes nothing."""
        https = https_context(tls, self._automatic.shown if self._automatic else None)
        pair = self._read(tls)
        self._tls, self._https, self._pair = tls, https, pair
        self.reloaded.set()

    def renewed(self) -> None:
        """Uses the certificate that the agent has got from its servers. Logs errors."""
        try:
            self.reload(self._tls)
        except ConfigError as error:
            log.error("HTTPS and gRPC go on with the certificate that they have: %s", error)

    def _read(self, tls: Tls) -> tuple[bytes, bytes]:
        if tls.has_certificate or self._automatic is None:
            try:
                return Path(tls.cert_file).read_bytes(), Path(tls.key_file).read_bytes()
            except OSError as error:
                raise ConfigError(f"cert_file or key_file cannot be read: {error}") from error
        shown = self._automatic.shown
        return shown.cert_pem.encode(), shown.key_pem.encode()
