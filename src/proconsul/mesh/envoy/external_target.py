"""The settings by which a sidecar forwards to a service on another host, optionally with TLS.

They are the keys `external_*` of the proxy's `config`, which Consul does not have. The agent reads their
files for Envoy and for the service's checks, so that both verify the same certificates (ADR 41).
"""

from __future__ import annotations

import functools
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from proconsul.mesh.envoy.settings import Settings
from proconsul.net import trust
from proconsul.util.address import host_port
from proconsul.util.errors import ConfigError


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalCredentials:
    """The name and the PEM texts for TLS connections to an external service."""

    server_name: str
    roots_pem: str
    chain_pem: str = ""
    key_pem: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalTarget:
    """A service that runs no agent and no proxy, such as a managed database."""

    host: str
    port: int
    uses_tls: bool = False
    server_name: str = ""
    """The name that the certificate must have. By default it equals `host`."""
    ca_file: str = ""
    """Empty for the system's CAs."""
    cert_file: str = ""
    key_file: str = ""

    @classmethod
    def from_config(cls, config: object, port: int) -> ExternalTarget | None:
        """Returns the target in a proxy's `config`, or None. Each TLS setting turns TLS on."""
        settings = Settings(config)
        host = settings.text("external_host")
        names = ("server_name", "ca_file", "cert_file", "key_file")
        tls = {name: settings.text(f"external_tls_{name}") for name in names}
        uses_tls = settings.flag("external_tls") or any(tls.values())
        return cls(host=host, port=port, uses_tls=uses_tls, **tls) if host or uses_tls else None

    def as_config(self) -> dict[str, Any]:
        """Returns the settings for a proxy's `config`. The port is that of the service."""
        config = {
            "external_host": self.host,
            "external_tls": self.uses_tls,
            "external_tls_server_name": self.server_name,
            "external_tls_ca_file": self.ca_file,
            "external_tls_cert_file": self.cert_file,
            "external_tls_key_file": self.key_file,
        }
        return {key: value for key, value in config.items() if value}

    @property
    def address(self) -> str:
        return host_port((self.host, self.port))

    @property
    def verified_name(self) -> str:
        return (self.server_name or self.host).removesuffix(".")

    def credentials(self) -> ExternalCredentials:
        """Returns the content of the files, which is cached until they change. Raises `ConfigError`."""
        paths = filter(None, (self.ca_file or trust.system_file(), self.cert_file, self.key_file))
        return _read_credentials(self, tuple(map(_file_version, paths)))

    def client_context(self, alpn: str = "") -> ssl.SSLContext:
        """Returns a shared context. `alpn` is separated by commas. It blocks, and raises `ConfigError`."""
        return _client_context(self.credentials(), alpn)


def _file_version(path: str) -> tuple[int, ...]:
    try:
        status = Path(path).stat()
    except (OSError, ValueError):
        return ()
    return status.st_ino, status.st_size, status.st_ctime_ns


@functools.lru_cache(maxsize=128)
def _read_credentials(target: ExternalTarget, _versions: object) -> ExternalCredentials:
    roots = trust.read_authorities(target.ca_file) or trust.system_authorities()
    if not roots:
        raise ConfigError("this system has no CAs: install ca-certificates, or give a CA file")
    chain = key = ""
    if target.cert_file or target.key_file:
        chain, key = trust.read_pair(target.cert_file, target.key_file)
    return ExternalCredentials(
        server_name=target.verified_name, roots_pem="".join(roots), chain_pem=chain, key_pem=key
    )


@functools.lru_cache(maxsize=128)
def _client_context(credentials: ExternalCredentials, alpn: str) -> ssl.SSLContext:
    context = trust.client_context([credentials.roots_pem])
    if credentials.chain_pem:
        trust.load_pair(context, credentials.chain_pem, credentials.key_pem)
    if alpn:
        context.set_alpn_protocols(alpn.split(","))
    return context
