"""The TLS of the HTTPS port and of `ports.grpc_tls`. Each has its own certificate, CAs and settings.

Ports between agents have contexts of their own (`net.tls_config`).
"""

import logging
import ssl
from functools import partial

from proconsul.agent.certificates import AGENT_METRIC, Use
from proconsul.config.tls import curve_names, openssl_ciphers
from proconsul.domain.diagnosis.held_certificates import LISTENER
from proconsul.domain.mesh.ca.stream_names import is_server_name
from proconsul.net import trust
from proconsul.net.http.tls_listener import ALPN
from proconsul.net.tls_config import VERSIONS, AutoTls
from proconsul.settings.tls import Tls
from proconsul.util.errors import ConfigError
lazy from proconsul.enrolment.auto_encrypt import AutoEncrypt

log = logging.getLogger("proconsul.agent")

_HTTPS = "HTTPS"
_GRPC = "gRPC"


def https_context(tls: Tls, auto: AutoTls | None = None) -> ssl.SSLContext:
    """TLS of the HTTPS port. `auto` has the certificates of AutoEncrypt. Raises `ConfigError`."""
    if not tls.has_certificate and auto is None:
        raise ConfigError(
            "ports.https and ports.grpc_tls need cert_file and key_file: set both, or disable the port"
        )
    auto = auto or AutoTls()
    authorities = (*trust.read_authorities(tls.ca_file, tls.ca_path), *auto.ca_pems)
    context = trust.server_context(
        authorities, verify=tls.verifies_incoming_https, curves=curve_names(tls.ecdh_curves)
    )
    context.set_alpn_protocols(ALPN)
    context.minimum_version = VERSIONS[tls.min_version]
    if ciphers := openssl_ciphers(tls.cipher_suites):
        context.set_ciphers(ciphers)
    trust.load_pair(context, *_pair(tls, auto))
    return context


def grpc_context(tls: Tls, auto: AutoTls | None = None) -> ssl.SSLContext:
    """TLS of `ports.grpc_tls`. Raises `ConfigError`."""
    context = https_context(tls, auto)
    context.set_alpn_protocols(["h2"])
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.sni_callback = _refuse_peers
    return context


def _refuse_peers(_connection: object, name: str | None, _context: object) -> int | None:
    """Mesh gateways pass this name on from anywhere, so it must never lead to xDS or the other services."""
    return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME if name and is_server_name(name) else None


class SecurePorts:
    """Each port presents the certificate of its files, or else the one that AutoEncrypt got."""

    def __init__(
        self, https: Tls | None, automatic: AutoEncrypt | None, grpc: Tls | None = None
    ) -> None:
        """A closed port has no settings. Raises `ConfigError`."""
        self._automatic = automatic
        self._load({name: tls for name, tls in ((_HTTPS, https), (_GRPC, grpc)) if tls})
        if automatic is not None:
            automatic.on_change = lambda _: self.renewed()

    def https(self) -> ssl.SSLContext:
        """For HTTPS connections made from now on."""
        return self._contexts[_HTTPS]

    def grpc(self) -> ssl.SSLContext:
        """For gRPC connections made from now on."""
        return self._contexts[_GRPC]

    def uses(self) -> list[Use]:
        """Returns the certificates in use, so that the agent can warn before they expire."""

        def chain(name: str) -> str:
            return self._chains[name]

        return [Use(name, AGENT_METRIC, LISTENER, partial(chain, name)) for name in self._chains]

    def reload(self, https: Tls, grpc: Tls) -> None:
        """Reads the files again. If that fails, it raises `ConfigError` and changes nothing."""
        self._load({name: https if name == _HTTPS else grpc for name in self._settings})

    def renewed(self) -> None:
        """Uses the certificate that the agent has got from its servers. Logs errors."""
        try:
            self._load(self._settings)
        except ConfigError as error:
            log.error("HTTPS and gRPC go on with the certificate that they have: %s", error)

    def _load(self, settings: dict[str, Tls]) -> None:
        auto = self._automatic.shown if self._automatic else None
        contexts: dict[str, ssl.SSLContext] = {}
        chains: dict[str, str] = {}
        for name, tls in settings.items():
            contexts[name] = (https_context if name == _HTTPS else grpc_context)(tls, auto)
            chains[name], _ = _pair(tls, auto or AutoTls())
        self._settings = settings
        self._contexts = contexts
        self._chains = chains


def _pair(tls: Tls, auto: AutoTls) -> tuple[str, str]:
    if tls.has_certificate:
        return trust.read_pair(tls.cert_file, tls.key_file)
    return auto.cert_pem, auto.key_pem
