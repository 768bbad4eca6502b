"""The config entry `devices`: the devices of one site, which its named machines serve.

Consul does not have this kind. An entry gives identities to machines, so writing it needs what a grant needs.
It has no path and no private key, because a machine applies it without anybody looking.
`domain.federation.served_devices` decides which machine serves which device.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Annotated, Self, override

from msgspec import structs
lazy from cryptography import x509

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.validate import check_service_meta
from proconsul.domain.codec.json_view import DurationString
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.device_networks import special_address
from proconsul.domain.mesh.device_ports import PortList
from proconsul.domain.mesh.service_options import (
    CHECK_PATH,
    NO_CHECK,
    PROTOCOLS,
    RESERVED_META,
    TEXT_CHARS_MAX,
    name_problem,
)
from proconsul.util.address import is_ip, is_resolvable
from proconsul.util.fingerprints import parse_fingerprint
from proconsul.util.goquote import go_quote as quote

DEVICES = "devices"
DEVICES_MAX = 256
TAGS_MAX = 32
META_KEYS_MAX = 32
CA_CHARS_MAX = 16 << 10
INTERVAL_S_MAX = 24 * 3600
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----")


class Device(GoStruct, frozen=True, gc=False):
    """One identity at one address. The fields have the meaning of the options of `services add -external`."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    name: Annotated[str, Tag.KEEP_EMPTY] = ""
    address: Annotated[str, Tag.KEEP_EMPTY] = ""
    ports: list[str] | None = None
    protocol: str = ""
    check: str = ""
    """The path for an HTTP request, or `NO_CHECK`. By default, the check connects."""
    check_interval_ns: DurationString = 0
    """0 stands for the default."""
    tls: bool = False
    tls_server_name: str = ""
    tls_ca_certificates: str = ""
    """In PEM."""
    tls_pin: str = ""
    proxy_headers: bool = False
    tags: list[str] | None = None
    meta: dict[str, str] | None = None

    @property
    def port_list(self) -> PortList:
        """Raises ValueError unless the device is valid."""
        return PortList.parse(self.ports or ())

    @property
    def uses_tls(self) -> bool:
        """Each setting for TLS implies it."""
        return self.tls or bool(self.tls_server_name or self.tls_ca_certificates or self.tls_pin)

    def with_ports(self, ports: list[str]) -> Device:
        """Returns the device with other ports. Without one of TCP, it loses the options that need one."""
        if PortList.parse(ports).tcp:
            return structs.replace(self, ports=ports)
        return Device(
            name=self.name, address=self.address, ports=ports, tags=self.tags, meta=self.meta
        )

    def normalize(self) -> Self:
        """Returns the device with one spelling of its host names, its ports and its fingerprint."""
        ports = (part for text in self.ports or () for part in text.lower().split(","))
        return structs.replace(
            self,
            address=self.address.lower(),
            ports=[part.strip().removesuffix("/tcp") for part in ports] or None,
            protocol=self.protocol.lower(),
            tls_server_name=self.tls_server_name.lower(),
            tls_pin=parse_fingerprint(self.tls_pin) or self.tls_pin,
        )

    def problems(self) -> Iterator[str]:
        """Yields what is wrong with a normalised device. Callers stop at the first one."""
        if refusal := name_problem(self.name):
            yield f"Name {refusal.reason}"
        if not _is_host(self.address):
            yield 'Address must be an IP address or a host name, such as "192.168.1.20", without a port'
        elif is_ip(self.address) and (refusal := special_address(self.address)):
            yield f"{refusal.reason}, which no entry may name"
        yield from self._port_problems()
        if self.protocol not in ("", *PROTOCOLS):
            yield f"Protocol must be one of {', '.join(PROTOCOLS)}"
        yield from self._check_problems()
        yield from self._tls_problems()
        yield from self._label_problems()

    def _port_problems(self) -> Iterator[str]:
        try:
            has_tcp = bool(self.port_list.tcp)
        except ValueError as error:
            yield f"Ports: {error}"
            return
        is_checked = self.check not in ("", NO_CHECK) or self.check_interval_ns
        if not has_tcp and (is_checked or self.protocol or self.uses_tls or self.proxy_headers):
            yield "Protocol, a check, TLS and ProxyHeaders need a TCP port: add one, or leave them out"

    def _check_problems(self) -> Iterator[str]:
        if self.check != NO_CHECK and not CHECK_PATH.fullmatch(self.check):
            yield f'Check must be "{NO_CHECK}", or the path of a URL such as "/health"'
        if self.check_interval_ns and self.check == NO_CHECK:
            yield f'give either Check = "{NO_CHECK}" or CheckInterval'
        if self.check_interval_ns and not 1 <= self.check_interval_ns / 1e9 <= INTERVAL_S_MAX:
            yield f'CheckInterval must be from "1s" to "24h". For no check, set Check = "{NO_CHECK}"'

    def _tls_problems(self) -> Iterator[str]:
        if self.tls_server_name and not _is_host(self.tls_server_name):
            yield "TLSServerName must be a host name or an IP address"
        if self.tls_pin and not parse_fingerprint(self.tls_pin):
            yield "TLSPin must be a SHA-256 fingerprint of 64 hexadecimal digits"
        if self.tls_pin and self.tls_ca_certificates:
            yield "give either TLSPin or TLSCACertificates"
        if len(self.tls_ca_certificates) > CA_CHARS_MAX:
            yield f"TLSCACertificates may have at most {CA_CHARS_MAX} characters"
        elif self.tls_ca_certificates and not _are_certificates(self.tls_ca_certificates):
            yield "TLSCACertificates must be the PEM text of certificates, and neither a path nor a key"

    def _label_problems(self) -> Iterator[str]:
        tags = self.tags or ()
        meta = self.meta or {}
        if len(tags) > TAGS_MAX or len(meta) > META_KEYS_MAX:
            yield f"a device has at most {TAGS_MAX} Tags, and {META_KEYS_MAX} keys in Meta"
        texts = (*tags, *meta, *meta.values())
        if not all(len(text) <= TEXT_CHARS_MAX and text.isprintable() for text in texts):
            yield f"Tags and Meta must be printable, with at most {TEXT_CHARS_MAX} characters each"
        for key in sorted(RESERVED_META.intersection(meta)):
            yield f"the key {key} in Meta is reserved"
        if refusal := check_service_meta("", meta):
            yield f"Meta: {refusal.reason}"


def _is_host(text: str) -> bool:
    """Resolvers read a name that ends in a number as an address, such as `127.1` or `0x7f000001`."""
    last_label = text.removesuffix(".").rpartition(".")[2]
    is_number = re.fullmatch("[0-9]+|0x[0-9a-f]*", last_label)
    is_name = is_resolvable(text) and re.fullmatch(r"[\w.-]+", text, re.ASCII)
    return is_ip(text) or bool(is_name and not is_number)


def _are_certificates(text: str) -> bool:
    pems = _CERTIFICATE.findall(text)
    try:
        for pem in pems:
            x509.load_pem_x509_certificate(pem.encode())
    except ValueError, x509.InvalidVersion:
        return False
    return bool(pems) and not _CERTIFICATE.sub("", text).strip()


class DevicesConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`devices`. Its name is that of a datacenter, which may join later."""

    KIND = DEVICES
    NEEDS = Capability.DEVICES

    devices: list[Device] | None = None

    def device(self, name: str) -> Device | None:
        """Returns the device with exactly this name."""
        return next((row for row in self.devices or () if row.name == name), None)

    @property
    def names(self) -> set[str]:
        """The names of the devices."""
        return {row.name for row in self.devices or ()}

    @override
    def named_datacenters(self) -> Iterable[str]:
        return (self.name,)

    @override
    def normalize(self) -> Self:
        devices = [row.normalize() for row in self.devices or ()]
        return structs.replace(super().normalize(), devices=devices or None)

    @override
    def problems(self) -> Iterator[str]:
        if not re.fullmatch(r"[a-z0-9_-]{1,63}", self.name):
            yield 'Name must be that of a datacenter: up to 63 of a-z, 0-9, "-" and "_"'
        yield from super().problems()
        devices = self.devices or ()
        if len(devices) > DEVICES_MAX:
            yield f"a site has at most {DEVICES_MAX} devices, and not {len(devices)}"
        for number, device in enumerate(devices):
            for problem in device.problems():
                yield f"Devices[{number}] {quote(device.name[:64])}: {problem}"
        for name, count in Counter(row.name for row in devices).items():
            if count > 1:
                yield f"{count} devices have the name {name}: merge their Ports, or rename them"

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        return authorizer.operator_read() or authorizer.acl_write()

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.acl_write()
