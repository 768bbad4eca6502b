"""The TLS settings of an agent, and the `SSLContext`s for them.

Follows Consul's `tlsutil.Configurator`. This module decides which connections are verified. `net.tls`
compares the names after the handshake. There is one context for each (role, verification, ALPN), until
`reload`.
"""

import ssl
import threading
from collections.abc import Callable
from copy import replace
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import ClassVar

lazy from cryptography import x509

from proconsul.domain.federation.server_names import MEMBERSHIP_PROTOCOL
from proconsul.net import trust
from proconsul.net.stream import PeerCheck, admit_all
from proconsul.settings.tls import Tls
from proconsul.util.errors import ConfigError
from proconsul.util.section import Section

VERSIONS = {
    "tls10": ssl.TLSVersion.TLSv1,
    "tls11": ssl.TLSVersion.TLSv1_1,
    "tls12": ssl.TLSVersion.TLSv1_2,
    "tls13": ssl.TLSVersion.TLSv1_3,
}


class TlsConfig(Section, frozen=True):
    """Consul's `verify_*`, `ca_*`, `cert_file`, `key_file` and `tls_min_version`.

    AutoEncrypt provides `ca_pems`, `cert_pem` and `key_pem`. Its certificate has priority over the one in
    files. Its CAs are trusted in addition to those in files.
    """

    hidden: ClassVar = frozenset(["key_pem"])

    ca_file: str = ""
    ca_path: str = ""
    cert_file: str = ""
    key_file: str = ""
    ca_pems: tuple[str, ...] = ()
    cert_pem: str = ""
    key_pem: str = ""
    verify_incoming: bool = False
    verify_outgoing: bool = False
    verify_server_hostname: bool = False
    min_version: str = Tls().min_version
    ciphers: str = ""
    """OpenSSL's list for TLS 1.2. "" means its default."""
    curves: tuple[str, ...] = ()
    """For the key exchange. Without any, OpenSSL's defaults apply."""

    @property
    def has_ca(self) -> bool:
        return bool(self.ca_file or self.ca_path or self.ca_pems)

    @property
    def has_certificate(self) -> bool:
        return bool((self.cert_file and self.key_file) or (self.cert_pem and self.key_pem))

    @property
    def mutual_tls_capable(self) -> bool:
        """True if CA, certificate and key are there, which native TLS needs."""
        return self.has_ca and self.has_certificate

    @property
    def use_tls(self) -> bool:
        """True if connections within the datacenter use TLS (`verify_outgoing`)."""
        return self.verify_outgoing


class AutoTls(Section, frozen=True):
    """Settings from AutoEncrypt, on clients. Servers get only the CAs."""

    hidden: ClassVar = frozenset(["key_pem"])

    ca_pems: tuple[str, ...] = ()
    cert_pem: str = ""
    key_pem: str = ""
    verify_outgoing: bool = False
    verify_server_hostname: bool = False

    def added_to(self, config: TlsConfig) -> TlsConfig:
        """Returns `config` with these settings added."""
        return replace(
            config,
            ca_pems=(*config.ca_pems, *self.ca_pems),
            cert_pem=self.cert_pem or config.cert_pem,
            key_pem=self.key_pem or config.key_pem,
            verify_outgoing=config.verify_outgoing or self.verify_outgoing,
            verify_server_hostname=config.verify_server_hostname or self.verify_server_hostname,
        )


@dataclass
class ServerFilter:
    """Decides which servers may be dialled. Open connections apply a new rule before their next byte."""

    refusal: PeerCheck = admit_all


class TlsContexts:
    """The `SSLContext`s of one agent. The constructor and `reload` report errors in files."""

    def __init__(self, config: TlsConfig) -> None:
        self._contexts: dict[tuple[str, bool, tuple[str, ...]], ssl.SSLContext] = {}
        self._configured = config
        self._auto = AutoTls()
        self.config = self._loaded = config
        self._withdrawn = threading.Event()
        self._further_roots: tuple[str, ...] = ()
        self.servers = ServerFilter()
        self.reload(config)

    @property
    def auto(self) -> AutoTls:
        """The present settings from AutoEncrypt."""
        return self._auto

    def update_auto(self, auto: AutoTls) -> None:
        """Replaces the settings from AutoEncrypt. Raises `ConfigError`."""
        before, self._auto = self._auto, auto
        try:
            self.reload(self._configured)
        except ConfigError:
            self._auto = before
            raise

    def reload(self, config: TlsConfig) -> None:
        """Uses `config` for new connections. Raises `ConfigError`, in which case nothing changes."""
        configured, config = config, self._auto.added_to(config)
        if config.verify_incoming and not config.has_ca:
            raise ConfigError("verify_incoming set, and no CA certificate provided: set ca_file")
        if config.verify_incoming and not config.has_certificate:
            raise ConfigError(
                "verify_incoming set, and no Cert/Key pair provided: set cert_file and key_file"
            )
        if config.verify_outgoing and not config.has_ca:
            raise ConfigError("verify_outgoing set, and no CA certificate provided: set ca_file")
        loaded = _with_files(config)
        _refuse_expired(loaded, self._loaded.cert_pem)
        probe = _build(loaded, "server", verify=config.has_ca)
        del probe
        self._configured = configured
        self.config = config
        self._loaded = loaded
        self._contexts = {}

    def trust_also(self, roots: tuple[str, ...]) -> None:
        """Replaces the roots (PEM) that count between agents in addition to the configured ones."""
        if roots != self._further_roots:
            self._further_roots = roots
            self._contexts = {}

    def mark_connections(self) -> threading.Event:
        """Returns an event that, once set, fails all connections made until now at their next use."""
        marked, self._withdrawn = self._withdrawn, threading.Event()
        self._contexts = {}
        return marked

    @property
    def certificate_pem(self) -> str:
        """The certificate chain in use, which may differ from the present files; "" without one."""
        return self._loaded.cert_pem

    @property
    def key_pem(self) -> str:
        """The private key of `certificate_pem`."""
        return self._loaded.key_pem

    @property
    def authority_pems(self) -> tuple[str, ...]:
        """The CAs from files that are in use, without those from AutoEncrypt."""
        return self._loaded.ca_pems[len(self.config.ca_pems) :]

    @property
    def agent_cas(self) -> list[str]:
        """The CAs of the agents' certificates in PEM. Raises `ConfigError`."""
        return trust.read_authorities(self._configured.ca_file, self._configured.ca_path)

    def client(self, *, verify: bool = True, alpn: str | None = None) -> ssl.SSLContext:
        """Returns a context for dialling. `verify` requires a chain to our CA, but checks no names."""
        names = (alpn,) if alpn else ()
        return self._get("introduction" if alpn == MEMBERSHIP_PROTOCOL else "client", verify, names)

    def for_introductions(self) -> ssl.SSLContext:
        """Returns a context for dialling that ignores `servers`. The caller checks the peer's key itself."""
        return self._get("introduction", True, ())

    def for_checks(self, verify: bool, alpn: str = "") -> ssl.SSLContext:
        """Returns a context that also verifies names. Without a CA of ours, it trusts the system's."""
        return self._get("check", verify, tuple(alpn.split(",")) if alpn else ())

    def server(self, *, client_certificate: bool, alpn: tuple[str, ...] = ()) -> ssl.SSLContext:
        """Returns a context for accepting. `client_certificate` requires one that our CA signed."""
        return self._get("server", client_certificate, alpn)

    def _get(self, role: str, verify: bool, alpn: tuple[str, ...]) -> ssl.SSLContext:
        key = (role, verify, alpn)
        contexts = self._contexts  # a reload on another thread may replace the dictionary
        context = contexts.get(key)
        if context is None:
            withdrawn = self._withdrawn  # read first, so that it is never newer than the roots
            loaded = self._loaded
            further = () if role == "check" else self._further_roots
            context = _build(replace(loaded, ca_pems=loaded.ca_pems + further), role, verify=verify)
            if role == "client":
                context.__dict__["servers"] = self.servers
            context.__dict__["withdrawn"] = withdrawn
            if alpn:
                context.set_alpn_protocols(list(alpn))
            if role == "server":
                context.sni_callback = _remember_name
            contexts[key] = context
        return context


def withdrawal_of(context: ssl.SSLContext) -> Callable[[], bool]:
    """Returns a test whether the connections of this context must end, since it trusted a retired root."""
    withdrawn: threading.Event | None = context.__dict__.get("withdrawn")
    return bool if withdrawn is None else withdrawn.is_set


def filter_of(context: ssl.SSLContext) -> ServerFilter:
    """Returns the filter that applies to the connections of this context."""
    return context.__dict__.get("servers") or ServerFilter()


def _remember_name(connection: ssl.SSLObject, name: str | None, _context: ssl.SSLContext) -> None:
    """Saves the name that the client asked for. Python's server side has no other way to get it."""
    connection.__dict__["requested_name"] = name


def requested_name(connection: ssl.SSLObject) -> str | None:
    """Returns the SNI that the client of `connection` sent; None without one."""
    name = connection.__dict__.get("requested_name")
    return name if isinstance(name, str) else None


def _build(config: TlsConfig, role: str, *, verify: bool) -> ssl.SSLContext:
    if verify and not config.ca_pems and role != "check":
        raise ConfigError("no CA certificate to verify peers with: set ca_file or ca_path")
    if role == "server":
        context = trust.server_context(config.ca_pems, verify=verify, curves=config.curves)
        context.num_tickets = 0
    else:
        context = trust.client_context(
            config.ca_pems or None, verify=verify, check_name=role == "check", curves=config.curves
        )
    try:
        context.minimum_version = VERSIONS[config.min_version]
    except KeyError:
        raise ConfigError(
            f"tls_min_version: {config.min_version!r} is none of {', '.join(VERSIONS)}"
        ) from None
    if config.ciphers:
        context.set_ciphers(config.ciphers)
    # Neither renegotiation nor tickets: connections live long, so resuming sessions would not help.
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION
    if config.has_certificate:
        trust.load_pair(context, config.cert_pem, config.key_pem, _files(config))
    return context


def _with_files(config: TlsConfig) -> TlsConfig:
    """Returns `config` with the content of its files, which all contexts use until the next reload."""
    pems = (*config.ca_pems, *trust.read_authorities(config.ca_file, config.ca_path))
    config = replace(config, ca_pems=pems, ca_file="", ca_path="")
    if config.cert_pem or not config.has_certificate:
        return config
    chain, key = trust.read_pair(config.cert_file, config.key_file)
    return replace(config, cert_pem=chain, key_pem=key)


def _refuse_expired(config: TlsConfig, in_use: str) -> None:
    """Raises `ConfigError` if an expired certificate would replace one that is still valid."""
    if not in_use or config.cert_pem in ("", in_use):
        return
    now = datetime.now(UTC)
    try:
        new = _expiry(config.cert_pem)
        old = _expiry(in_use)
    except ValueError:
        return  # it cannot be loaded either, and that error names the reason
    if new <= now < old:
        raise ConfigError(
            f"cannot use {_files(config)}: the certificate ended on {new:%Y-%m-%d %H:%M} UTC."
            " The one in use stays"
        )


def _expiry(pem: str) -> datetime:
    return x509.load_pem_x509_certificate(pem.encode()).not_valid_after_utc


def _files(config: TlsConfig) -> str:
    if not config.cert_file:
        return "certificate"
    return f"cert_file {config.cert_file}, key_file {config.key_file}"
