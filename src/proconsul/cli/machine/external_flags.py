"""The flags of `services add` for a service outside the mesh."""

import re
from copy import replace

from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.domain.catalog.definitions import is_any_address
from proconsul.domain.mesh.device_networks import is_group_address
from proconsul.domain.mesh.device_ports import PORTS_MAX, PortList
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.net.local_addresses import is_broadcast
from proconsul.util.address import is_ip, is_resolvable
from proconsul.util.command_errors import UsageError
from proconsul.util.fingerprints import parse_fingerprint

EXTERNAL_FLAGS = (
    string_flag(
        "external",
        f"HOST:PORT of a service that runs elsewhere, such as a database. A device may have {PORTS_MAX}"
        " ports, as in HOST:80,5900-5903,161/udp. The protocol, the check and TLS concern only the first"
        " of TCP.",
    ),
    bool_flag(
        "tls",
        "Connect to -external with TLS, and verify it. Each -tls-* option implies it. These options stay"
        " until you change them: -tls=false removes all, and the value none removes one.",
    ),
    string_flag("tls-ca-file", "The CAs that verify -external. Default: those of the system."),
    string_flag(
        "tls-pin",
        "The SHA-256 fingerprint of the only certificate that -external may show, whatever its issuer,"
        " names and dates. It replaces the CAs, and giving CAs replaces it.",
    ),
    string_flag("tls-server-name", "The name in the certificate of -external. Default: its HOST."),
    string_flag("tls-cert-file", "A client certificate for -external."),
    string_flag("tls-key-file", "The key of -tls-cert-file."),
    bool_flag(
        "proxy-headers",
        "Send -external the HTTP headers that proxies add, such as X-Forwarded-Client-Cert and"
        " X-Request-Id. They take about 2,400 bytes.",
    ),
)
_TLS_FLAGS = ("tls", "tls-ca-file", "tls-pin", "tls-server-name", "tls-cert-file", "tls-key-file")
_TCP_FLAGS = (*_TLS_FLAGS, "proxy-headers", "protocol", "check", "check-interval", "timeout")
_NONE = "none"
_APPLICATION_FLAGS = ("port", "address", "upstream", "upstream-bind")
_HOST_PORTS = re.compile(r"(\[[\da-fA-F.]*:[\da-fA-F:.]+\]|[\w.-]+):(\d[^:]*)", re.ASCII)
_FORMS = (
    "-external must look like db.example.com:5432, [2001:db8::7]:5432 or 192.0.2.7:80,5900-5903"
)


def external_target(parsed: Parsed) -> ExternalTarget | None:
    """Returns the target, or None without -external. Raises `UsageError`."""
    tls_flags = [name for name in _TLS_FLAGS if name in parsed.given]
    if "external" not in parsed.given:
        for name in (*_TLS_FLAGS, "proxy-headers"):
            if name in parsed.given:
                raise UsageError(f"-{name} needs -external HOST:PORT, also to change a service")
        return None
    for name in _APPLICATION_FLAGS:
        if name in parsed.given:
            raise UsageError(f"-{name} is for an application of this machine, not for -external")
    host, ports = _host_and_ports(parsed["external"])
    if ports.udp and (is_group_address(host) or is_broadcast(host)):
        raise UsageError("-external must be the address of one device, and not that of a group")
    for name in () if ports.tcp else _TCP_FLAGS:
        if parsed.given.get(name) not in (None, False, _NONE, "tcp"):
            raise UsageError(f"-{name} needs a TCP port in -external: add one, or leave it out")
    for name in tls_flags:
        if not parsed[name] and tls_flags != ["tls"]:
            raise UsageError(f"-{name} is empty or false: correct it, or leave it out")
    values = _tls_values(parsed)
    if bool(values["tls-cert-file"]) != bool(values["tls-key-file"]):
        raise UsageError("Give both -tls-cert-file and -tls-key-file")
    if parsed["tls-server-name"] and not _is_host(parsed["tls-server-name"]):
        raise UsageError("-tls-server-name must be a host name or an IP address")
    if values["tls-pin"] and values["tls-ca-file"]:
        raise UsageError("Give either -tls-pin or -tls-ca-file")
    return replace(
        ExternalTarget.at(host.lower(), ports),
        uses_tls=any(parsed[name] for name in tls_flags),
        server_name=values["tls-server-name"].lower(),
        ca_file=values["tls-ca-file"],
        pin=_fingerprint(values["tls-pin"]) if values["tls-pin"] else "",
        cert_file=values["tls-cert-file"],
        key_file=values["tls-key-file"],
        proxy_headers=parsed["proxy-headers"],
    )


def _host_and_ports(text: str) -> tuple[str, PortList]:
    match = _HOST_PORTS.fullmatch(text)
    if not (match and _is_host(host := match[1].strip("[]"))):
        raise UsageError(_FORMS)
    try:
        return host, PortList.parse(match[2].split(","))
    except ValueError as error:
        raise UsageError(f"{_FORMS}: {error}") from None


def omitted_tls(parsed: Parsed) -> frozenset[str]:
    """Returns the fields of `ExternalTarget` for TLS about which the command line says nothing."""
    if "external" not in parsed.given or parsed.given.get("tls") is False:
        return frozenset()
    values = _tls_values(parsed)
    is_verifier_chosen = values["tls-ca-file"] or values["tls-pin"]
    verifiers = ("tls-ca-file", "tls-pin")
    fields = {
        "uses_tls": _TLS_FLAGS,
        "ca_file": verifiers if is_verifier_chosen else ("tls-ca-file",),
        "pin": verifiers if is_verifier_chosen else ("tls-pin",),
        "server_name": ("tls-server-name",),
        "cert_file": ("tls-cert-file", "tls-key-file"),
        "key_file": ("tls-cert-file", "tls-key-file"),
    }
    return frozenset(
        name for name, flags in fields.items() if parsed.given.keys().isdisjoint(flags)
    )


def _tls_values(parsed: Parsed) -> dict[str, str]:
    return {name: "" if parsed[name] == _NONE else parsed[name] for name in _TLS_FLAGS[1:]}


def _fingerprint(text: str) -> str:
    if fingerprint := parse_fingerprint(text):
        return fingerprint
    raise UsageError(
        "-tls-pin must be a SHA-256 fingerprint of 64 hexadecimal digits, as from"
        " `openssl x509 -noout -fingerprint -sha256`. With only -tls, this command prints the device's"
    )


def _is_host(text: str) -> bool:
    if is_ip(text):
        return not is_any_address(text)
    is_name = is_resolvable(text) and re.fullmatch(r"[\w.-]+", text)
    return bool(is_name) and not text.replace(".", "").isdigit()
