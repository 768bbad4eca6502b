"""What `services add` has declared on a machine, as the membership record keeps it.

A declaration comes from an untrusted site, and root applies it on another machine. So it has only the values
of flags, each in a narrow form, and no field for a command, a file or a secret.
"""

import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address

from msgspec import DecodeError, Struct, json

from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.validate import check_service_meta
from proconsul.domain.enrolment import syntax
from proconsul.domain.mesh.device_ports import PortList
from proconsul.domain.mesh.local_listeners import NAMES_NETWORK
from proconsul.domain.mesh.service_options import (
    CHECK_PATH,
    NO_CHECK,
    PROTOCOLS,
    RESERVED_META,
    TEXT_CHARS_MAX,
    name_problem,
)
from proconsul.domain.mesh.upstream_names import UpstreamName
from proconsul.domain.options import WriteRequest

INSTANCES_MAX = 256
SERVICES_BYTES_MAX = 48 << 10
"""The encoded declarations of one machine. A usual one takes about 200 bytes."""
CHECK_INTERVAL = "5s"
CHECK_INTERVAL_KEY = "proconsul-check-interval"
"""In the `meta` of a declaration, it has another interval, or `NO_CHECK`.

It is no field, because the machine signs its row, and servers of all full members verify it. An older
server would drop the field, reject the signature, and forget all services of that machine. A capability
cannot prevent that: nobody may reduce a signed row, and a branch does not know the others' releases.
"""
TLS_PIN_KEY = "proconsul-tls-pin"
PROXY_HEADERS_KEY = "proconsul-proxy-headers"
PORTS_KEY = "proconsul-ports"
"""It has all ports of a device, unless there is only one of TCP."""
PORT_UPSTREAM_PREFIX = "proconsul-upstream-"
"""With its local port, it is the key of an upstream that names a device's port. The value is its JSON."""
PORT_UPSTREAMS_MAX = 56
"""`meta` has at most 64 keys."""
ALL_OPTIONS = "options"
ESSENTIAL = frozenset({"-address", "-external", "-tls-ca-file", "-tls-cert-file", ALL_OPTIONS})
"""Without one of these, the calls would go elsewhere or be less secure."""
OMISSIBLE = ESSENTIAL | {"-check", "-meta", "-tag", "-upstream", "-upstream-bind"}


def is_option_key(key: str) -> bool:
    """Returns True if a key in `meta` stands for another flag than `-meta`, as `CHECK_INTERVAL_KEY` does."""
    fixed = (CHECK_INTERVAL_KEY, TLS_PIN_KEY, PROXY_HEADERS_KEY, PORTS_KEY)
    return key in fixed or key.startswith(PORT_UPSTREAM_PREFIX)


class UpstreamDeclaration(GoStruct, frozen=True, omit_defaults=True):
    """One `-upstream`, with the ports that the application calls."""

    name: str
    """`api`, `api.dc2` or `api.acme.peer`. Only one in `meta` may end with a device's port."""
    port: int
    """The port at 127.0.0.1."""
    name_port: int = 0
    """The port of its host names, or 0 if it has none."""
    leaves_short_name: bool = False
    """True if another service of the machine has the name `api.mesh.consul`."""

    @property
    def is_valid(self) -> bool:
        parsed = UpstreamName.parse(self.name[:TEXT_CHARS_MAX])
        return (
            parsed is not None
            and parsed.port is None
            and syntax.is_dns_name(self.name.partition("/")[0])
            and 1024 <= self.port < 1 << 16
            and 0 <= self.name_port < 1 << 16
        )


class ServiceDeclaration(GoStruct, frozen=True, omit_defaults=True):
    """One instance. Empty fields stand for the defaults of `services add`."""

    name: str
    id: str
    port: int = 0
    address: str = ""
    check: str = ""
    """The path in the URL of an HTTP check, without a query."""
    upstreams: tuple[UpstreamDeclaration, ...] = ()
    upstream_bind: str = ""
    name_port: int = 0
    external_host: str = ""
    tls: bool = False
    tls_server_name: str = ""
    timeout_ms: int = 0
    tags: tuple[str, ...] = ()
    meta: dict[str, str] | None = None
    protocol: str = ""
    """Only a branch declares it. Elsewhere, the primary has the entry."""
    separate: bool = False
    omitted: tuple[str, ...] = ()
    """The flags whose values are not remembered. Each is in `OMISSIBLE`."""

    def invalid_parts(self) -> set[str]:
        """Returns the flags with invalid values, and `ALL_OPTIONS` for any other invalid field."""
        ports = self.port, self.name_port
        hosts = filter(None, (self.external_host, self.tls_server_name))
        labels = {
            row.name.lower() for row in self.upstreams if row.is_valid and "/" not in row.name
        }
        verdicts = {
            "-address": _is_own_address(self.address),
            "-check": bool(CHECK_PATH.fullmatch(self.check)),
            "-external": all(syntax.is_address((host, self.port)) for host in hosts),
            "-meta": _is_meta(self.meta or {}),
            "-tag": all(map(_is_text, self.tags)),
            "-upstream": len(labels) == len(self.upstreams),
            "-upstream-bind": _is_own_address(self.upstream_bind),
            ALL_OPTIONS: all(0 <= port < 1 << 16 for port in ports)
            and 0 <= self.timeout_ms < 1 << 31
            and self.protocol in ("", *PROTOCOLS)
            and OMISSIBLE.issuperset(self.omitted),
        }
        return {part for part, is_valid in verdicts.items() if not is_valid}

    @property
    def interval(self) -> str | None:
        """A duration, "" for no check, or None for the default, which also replaces an invalid value."""
        text = (self.meta or {}).get(CHECK_INTERVAL_KEY, "")
        if text == NO_CHECK:
            return ""
        return text if re.fullmatch(r"([0-9]{1,5}(\.[0-9]{1,9})?[hms]){1,3}", text) else None

    @property
    def tls_pin(self) -> str:
        """The value of `-tls-pin`. It stays even if it is invalid, so that no other check replaces it."""
        return (self.meta or {}).get(TLS_PIN_KEY, "")

    @property
    def proxy_headers(self) -> bool:
        return PROXY_HEADERS_KEY in (self.meta or {})

    @property
    def ports(self) -> PortList:
        """Those of `-external`. Without a valid list, there is only `port`."""
        text = (self.meta or {}).get(PORTS_KEY, "")
        try:
            return PortList.parse(text.split(","))
        except ValueError:
            return PortList((self.port,))

    @property
    def all_upstreams(self) -> tuple[UpstreamDeclaration, ...]:
        """Those of the field, and the valid ones in `meta`."""
        found = {}
        for key, value in (self.meta or {}).items():
            if key.startswith(PORT_UPSTREAM_PREFIX):
                with suppress(DecodeError):
                    row = json.decode(value, type=UpstreamDeclaration)
                    if row.is_valid and "/" in row.name:
                        found[row.name.lower()] = row
        return *self.upstreams, *found.values()

    @property
    def own_meta(self) -> dict[str, str]:
        """The values of `-meta`."""
        return {key: value for key, value in (self.meta or {}).items() if not is_option_key(key)}

    @property
    def has_valid_names(self) -> bool:
        return not (name_problem(self.name) or name_problem(self.id))

    @property
    def has_only_names(self) -> bool:
        """True if none of the options was passed on, so that the instance cannot be restored."""
        return ALL_OPTIONS in self.omitted

    def describe(self, *notes: str) -> str:
        """Returns the line that operators check: `command`, and a comment with other values and `notes`."""
        remarks = [f"{flag} not passed on" for flag in self.omitted]
        for row in self.all_upstreams:
            if not row.name_port:
                remarks.append(f"{row.name} has no host name")
            elif row.name_port != row.port:
                remarks.append(f"the host name of {row.name} has the port {row.name_port}")
            if row.leaves_short_name:
                remarks.append(f"{row.name} has no short host name")
        comment = ", ".join((*remarks, *notes))
        return f"{self.command()}  # {comment}" if comment else self.command()

    def command(self) -> str:
        """Returns the `services add` that comes closest. A flag cannot set both ports of an upstream."""
        return shlex.join(("proconsul", "services", "add", self.name, *self._flags()))

    def _flags(self) -> Iterator[str]:
        values = {
            "-id": self.id if self.id != self.name else "",
            "-port": 0 if self.external_host else self.port,
            "-external": self.external_host and self.ports.at(self.external_host),
            "-tls-server-name": self.tls_server_name,
            "-tls-pin": self.tls_pin,
            "-address": self.address,
            "-check": NO_CHECK if self.interval == "" else self.check,
            "-check-interval": self.interval,
            "-name-port": self.name_port if self.name_port != self.port else 0,
            "-protocol": self.protocol,
            "-timeout": self.timeout_ms and f"{self.timeout_ms}ms",
            "-upstream-bind": self.upstream_bind,
        }
        pairs = [(flag, str(value)) for flag, value in values.items() if value]
        pairs += (("-upstream", f"{row.name}:{row.port}") for row in self.all_upstreams)
        pairs += (("-tag", tag) for tag in self.tags)
        pairs += (("-meta", f"{key}={value}") for key, value in self.own_meta.items())
        for pair in pairs:
            yield from pair
        if self.tls:
            yield "-tls"
        if self.proxy_headers:
            yield "-proxy-headers"
        if self.separate:
            yield "-separate"


def _is_text(text: str) -> bool:
    return len(text) <= TEXT_CHARS_MAX and text.isprintable()


def _is_meta(meta: dict[str, str]) -> bool:
    return (
        RESERVED_META.isdisjoint(meta)
        and list(meta) == sorted(meta)  # Equal rows must have equal hashes.
        and all(map(_is_text, (*meta, *meta.values())))
        and check_service_meta("", meta) is None
    )


def _is_own_address(text: str) -> bool:
    """Returns True for "", and for an address that `-address` and `-upstream-bind` accept."""
    try:
        address = ip_address(text)
    except ValueError:
        return not text
    address = getattr(address, "ipv4_mapped", None) or address
    is_special = address.is_unspecified or address.is_multicast or address in NAMES_NETWORK
    return str(address) == text and not (is_special or "%" in text)


def are_valid(services: Sequence[ServiceDeclaration]) -> bool:
    """Returns True if one machine may declare all of these."""
    return (
        len({row.id for row in services}) == len(services) <= INSTANCES_MAX
        and all(row.has_valid_names and not row.invalid_parts() for row in services)
        and len(json.encode(services)) <= SERVICES_BYTES_MAX
    )


def decode_services(text: str) -> tuple[ServiceDeclaration, ...] | None:
    """Returns the declarations in a JSON list, or None unless they are valid."""
    try:
        services = json.decode(text, type=list[ServiceDeclaration])
    except DecodeError, RecursionError:
        return None
    return tuple(services) if are_valid(services) else None


class Declarations(Struct, frozen=True, omit_defaults=True):
    """A row of the membership record. The machine signs it with its own key."""

    datacenter: str
    node: str
    key_id: str
    version: int
    """Grows with each change. It is the Unix time in milliseconds, unless the clock has gone back."""
    added: tuple[ServiceDeclaration, ...] = ()
    missing: tuple[ServiceDeclaration, ...] = ()
    """Those of a predecessor that were neither restored nor removed."""
    signer: str = ""
    """The public key that made `signature`. Its hash is `key_id`."""
    signature: str = ""

    @property
    def id(self) -> str:
        """The same as that of the machine's `ListedMachine`."""
        return f"{self.datacenter}/{self.node}/{self.key_id}"

    @property
    def services(self) -> tuple[ServiceDeclaration, ...]:
        return *self.added, *self.missing

    @property
    def size(self) -> int:
        """The length of the encoded row, in bytes."""
        return len(json.encode(self))

    def merged(self, other: Declarations) -> Declarations:
        """Returns the later one."""
        return max(self, other, key=lambda row: (row.version, json.encode(row)))


class DeclareRequest(WriteRequest, frozen=True):
    """Gives a machine's row to the leader of its datacenter."""

    datacenter: str = ""
    row: Declarations | None = None
