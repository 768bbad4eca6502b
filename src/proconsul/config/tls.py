"""TLS settings: those of Consul 1.8 (`ca_file`, ...), and `tls { defaults, internal_rpc, https, grpc }`.

The section of a port overrides `tls.defaults`, which overrides the old keys. Follows `tlsutil/config.go`
(check) and, for the sections, `agent/config/deprecated.go` of Consul 1.12.
"""

import os
from collections.abc import Callable, Sequence
from copy import replace
from functools import partial
from ipaddress import ip_address
from typing import Literal
lazy import ssl

from proconsul.config.merge import Merged
from proconsul.domain.mesh.config_entries.tls_options import CURVES
from proconsul.settings.agent import AgentConfig
from proconsul.settings.declare import Declaration
from proconsul.settings.tls import Tls
lazy from proconsul.net.curves import usable_curves
lazy from proconsul.net.tls_config import TlsConfig

type Port = Literal["internal_rpc", "https", "grpc"]

OUTGOING = ("verify_outgoing", "verify_server_hostname")
"""They apply only between agents."""
_OLD_VERIFY_INCOMING = {"internal_rpc": "verify_incoming_rpc", "https": "verify_incoming_https"}
OPEN_SERVER_PORT = (
    "ACLs deny by default, but the server port verifies no caller, so any host that reaches it can join"
    " as a server and read the management token"
)
CLOSE_SERVER_PORT = (
    "Turn on TLS with `proconsul setup`, or with ca_file, cert_file, key_file, verify_incoming,"
    " verify_outgoing and verify_server_hostname. If you trust all those hosts, set"
    " verify_incoming = false"
)
_KNOWN_VERSIONS = ("tls10", "tls11", "tls12", "tls13")


def _spelling(merged: Merged, port: Port, name: str) -> str:
    """Returns the key that sets `name` for a port, as the user wrote it."""
    paths = (f"tls.{port}.{name}", f"tls.defaults.{name}", name)
    if (port, name) == ("grpc", "verify_incoming") and merged.origin(name):
        return paths[0]  # the old key never applied to gRPC, and also turns the default off there
    return next((path for path in paths if merged.origin(path)), name)


def between_agents(merged: Merged) -> Tls:
    """Returns the settings of the server port, and of connections to other agents."""
    tls = of_port(merged, "internal_rpc")
    # Checking names without TLS would have no effect (CVE-2018-19653)
    return replace(tls, verify_outgoing=tls.verify_outgoing or tls.verify_server_hostname)


def sets_verify_incoming(merged: Merged) -> bool:
    """Returns True if a source says whether the server port verifies its callers."""
    keys = (_spelling(merged, "internal_rpc", "verify_incoming"), "verify_incoming_rpc")
    return any(map(merged.origin, keys))


def has_open_server_port(config: AgentConfig) -> bool:
    """Returns True if ACLs deny, but other hosts can speak Raft, and the operator has not chosen that."""
    denies = config.acl.enabled and config.acl.default_policy == "deny"
    is_chosen = config.verify_incoming_is_explicit or config.tls.verifies_incoming_rpc
    if is_chosen or not (config.server and denies):
        return False
    return not ip_address(config.addresses.rpc_bind[0] or "::").is_loopback


def with_legacy_grpc(config: AgentConfig, merged: Merged, warnings: list[str]) -> AgentConfig:
    """Reads `ports.grpc` as `ports.grpc_tls` in a file that only Consul before 1.14 accepts.

    There, the port has TLS beside `ports.https`, and running Envoys depend on that.
    """
    addresses = config.addresses
    ports = config.ports
    sockets = tuple(address for address in addresses.grpc if isinstance(address, str))
    tcp = tuple(address for address in addresses.grpc if address not in sockets)
    if config.grpc_tls_is_explicit or not (tcp and addresses.https and merged.get("cert_file")):
        return config
    warnings.append("ports.grpc has TLS, as before Consul 1.14. Rename it to ports.grpc_tls")
    return replace(
        config,
        ports=replace(ports, grpc=-1, grpc_tls=ports.grpc),
        addresses=replace(addresses, grpc=sockets, grpc_tls=tcp),
        grpc_tls_is_explicit=True,
    )


def of_port(merged: Merged, port: Port) -> Tls:
    """Returns the settings with which a port accepts connections."""

    def keys(field: Declaration) -> list[str]:
        name = field.keys[0].removeprefix("tls.defaults.")
        if name in OUTGOING and port != "internal_rpc":
            return []
        if name in _OLD_VERIFY_INCOMING.values():  # they could only extend verify_incoming
            is_replaced = merged.origin(f"tls.{port}.verify_incoming")
            return [name] if name == _OLD_VERIFY_INCOMING.get(port) and not is_replaced else []
        return [_spelling(merged, port, name)]

    return merged.read(Tls, keys)


def tls_config(config: AgentConfig) -> TlsConfig:
    """Returns the parameters of the TLS contexts between agents."""
    tls = config.tls
    automatic = config.auto_encrypt.tls
    return TlsConfig(
        ca_file=tls.ca_file,
        ca_path=tls.ca_path,
        cert_file=tls.cert_file,
        key_file=tls.key_file,
        # A client that has yet to get its certificate accepts nothing on the server port
        verify_incoming=tls.verifies_incoming_rpc and not automatic,
        verify_outgoing=tls.verify_outgoing,
        verify_server_hostname=tls.verify_server_hostname,
        min_version=tls.min_version,
        ciphers=openssl_ciphers(tls.cipher_suites),
        curves=curve_names(tls.ecdh_curves),
    )


def check(
    config: AgentConfig,
    merged: Merged,
    refuse: Callable[..., None],
    refuse_here: Callable[..., None],
    warnings: list[str],
) -> None:
    """Refuses settings that cannot work, by calling `refuse(when, key, text, remedy)`.

    `refuse_here` is for problems of this machine.
    """
    ports: tuple[tuple[Port, Tls], ...] = (
        ("internal_rpc", config.tls), ("https", config.tls_https), ("grpc", config.tls_grpc),
    )  # fmt: skip
    for port, tls in ports:
        _check_port(config, tls, partial(_spelling, merged, port), refuse)
    curves = {_spelling(merged, port, "tls_ecdh_curves"): tls.ecdh_curves for port, tls in ports}
    for key, text in curves.items():
        if text:
            _check_curves(key, curve_names(text), refuse, refuse_here, warnings)
    files = {
        getattr(tls, name): (name, _spelling(merged, port, name))
        for port, tls in ports
        for name in ("ca_file", "ca_path", "cert_file", "key_file")
    }
    for path, (name, key) in files.items():
        if config.agent_ca.invitation and path in (config.tls.ca_file, config.tls.cert_file):
            continue  # the enrolment writes it
        remedy = "Name a file that the agent may read"
        if config.agent_ca.enabled and not merged.origin(key):
            remedy = "Run as its owner, or create it with: proconsul setup"
        refuse_here(
            bool(path) and not os.access(path, os.R_OK), key,
            f"{name}: cannot read {path}", remedy,
        )  # fmt: skip


def _check_curves(
    key: str,
    wanted: Sequence[str],
    refuse: Callable[..., None],
    refuse_here: Callable[..., None],
    warnings: list[str],
) -> None:
    """Using only some of the curves causes a warning, because it allows nothing which the setting forbids."""
    unknown = [name for name in wanted if name not in CURVES]
    refuse(
        bool(unknown), key, f"tls_ecdh_curves: unsupported curve {', '.join(unknown)}",
        f"Use some of {', '.join(CURVES)}",
    )  # fmt: skip
    if unknown:
        return
    usable = usable_curves(wanted)
    missing = ", ".join(name for name in wanted if name not in usable)
    reason = f"this Python with {ssl.OPENSSL_VERSION} cannot use {missing}"
    refuse_here(
        bool(missing) and not usable, key, f"tls_ecdh_curves: {reason}",
        "Add X25519 or P-256, or use a Python with OpenSSL 3.5 or later",
    )  # fmt: skip
    if missing and usable:
        warnings.append(f"{key}: only {', '.join(usable)} will be used, because {reason}")


def serves_dataplanes(config: AgentConfig) -> bool:
    """Returns False on a client, and if gRPC would bypass the certificates that alone protect the API."""
    has_plain = any(not isinstance(address, str) for address in config.addresses.grpc)
    denies = config.acl.enabled and config.acl.default_policy == "deny"
    needs_certificates = bool(config.addresses.https) and config.tls_https.verifies_incoming_https
    return config.server and (
        denies or not needs_certificates or (config.tls_grpc.verify_incoming and not has_plain)
    )


def check_grpc(
    config: AgentConfig, merged: Merged, refuse: Callable[..., None], warnings: list[str]
) -> None:
    """Reports gRPC ports that protect the keys of services less than the operator may expect.

    Before Consul 1.14, `ports.grpc` had TLS beside `ports.https`, or with a certificate in `tls {}`.
    """
    addresses = config.addresses
    tls = config.tls_grpc
    is_plain = any(not isinstance(address, str) for address in addresses.grpc)
    had_tls = merged.get("tls.grpc.cert_file", merged.get("tls.defaults.cert_file"))
    is_automatic = config.auto_encrypt.tls and merged.get("tls.grpc.use_auto_cert")
    refuse(
        is_plain and bool(had_tls or is_automatic) and not config.grpc_tls_is_explicit, "ports.grpc",
        "the `ports.grpc` listener no longer supports TLS",
        "Rename it to ports.grpc_tls to keep TLS, or set ports.grpc_tls = -1 to accept plaintext",
    )  # fmt: skip
    if is_plain and (tls.verify_incoming or (addresses.https and not addresses.grpc_tls)):
        warnings.append(
            "ports.grpc sends the keys of services in plaintext, and verifies no certificates."
            " Use ports.grpc_tls instead, unless only this machine can reach it"
        )
    is_overridden = merged.origin("verify_incoming") and not merged.origin(
        "tls.grpc.verify_incoming"
    )
    if addresses.grpc_tls and is_overridden and merged.get("tls.defaults.verify_incoming"):
        warnings.append(
            "tls.defaults.verify_incoming does not apply to ports.grpc_tls beside a top-level"
            " verify_incoming. Remove that, or set tls.grpc.verify_incoming"
        )
    hosts = [address[0] for address in addresses.grpc_tls if not isinstance(address, str)]
    is_public = not all(ip_address(host).is_loopback for host in hosts)
    is_guarded = tls.verify_incoming or (config.acl.enabled and config.acl.default_policy == "deny")
    if is_public and not is_guarded and not config.grpc_tls_is_explicit:
        warnings.append(
            f"Servers open port {config.ports.grpc_tls}, where any client gets a certificate for any"
            " service. Set tls.grpc.verify_incoming = true, or ports.grpc_tls = -1"
        )


def _check_port(
    config: AgentConfig,
    tls: Tls,
    spelling: Callable[[str], str],
    refuse: Callable[..., None],
) -> None:
    refuse(
        tls.min_version not in _KNOWN_VERSIONS, spelling("tls_min_version"),
        f"TLSMinVersion: value {tls.min_version} not supported, please specify one of"
        f" [{','.join(_KNOWN_VERSIONS)}]", "Use tls12",
    )  # fmt: skip
    unknown = [name for name in cipher_names(tls.cipher_suites) if name not in OPENSSL_NAMES]
    refuse(
        bool(unknown), spelling("tls_cipher_suites"),
        f"tls_cipher_suites: unsupported cipher {', '.join(unknown)}",
        f"Use some of {', '.join(OPENSSL_NAMES)}",
    )  # fmt: skip
    refuse(
        bool(tls.cert_file) != bool(tls.key_file),
        spelling("cert_file" if tls.cert_file else "key_file"),
        "cert_file and key_file must be set together", "Set both, or neither",
    )  # fmt: skip
    refuse(
        tls.verify_outgoing and not tls.has_ca,
        spelling("verify_server_hostname" if tls.verify_server_hostname else "verify_outgoing"),
        "VerifyOutgoing set, and no CA certificate provided!", "Set ca_file",
    )  # fmt: skip
    for name in ("verify_incoming", "verify_incoming_rpc", "verify_incoming_https"):
        wanted = getattr(tls, name)
        refuse(
            wanted and not tls.has_ca, spelling(name),
            "VerifyIncoming set but no CA certificates were provided", "Set ca_file",
        )  # fmt: skip
        refuse(
            wanted and not tls.has_certificate and not config.auto_encrypt.tls, spelling(name),
            "VerifyIncoming requires a Cert and Key pair in the configuration file",
            "Set cert_file and key_file",
        )  # fmt: skip


OPENSSL_NAMES = {
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
}
"""The suites that today's Consul accepts. They are for TLS 1.2. Those of TLS 1.3 are fixed."""


def cipher_names(text: str) -> list[str]:
    """Returns the names in a setting, which are separated by commas."""
    return [name for part in text.split(",") if (name := part.strip())]


def openssl_ciphers(text: str) -> str:
    """Returns OpenSSL's list for a valid setting; "" for its defaults."""
    return ":".join(OPENSSL_NAMES[name] for name in cipher_names(text))


def curve_names(text: str) -> tuple[str, ...]:
    """Returns each curve in a setting once. Names ignore case and dashes. Unknown ones are kept."""
    known = {name.lower().replace("-", ""): name for name in CURVES}
    names = (known.get(name.lower().replace("-", ""), name) for name in cipher_names(text))
    return tuple(dict.fromkeys(names))
