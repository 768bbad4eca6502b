"""Reads the flags of `services add` back from an agent's service definitions. There is no I/O here."""

from collections.abc import Iterable, Sequence
from copy import replace
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

from msgspec import json

from proconsul.domain.api.json_decode import decode_service_definition
from proconsul.domain.catalog.definitions import ServiceDefinition
from proconsul.domain.catalog.types import NodeService, Upstream
from proconsul.domain.enrolment.declarations import (
    ALL_OPTIONS,
    CHECK_INTERVAL,
    CHECK_INTERVAL_KEY,
    INSTANCES_MAX,
    PORT_UPSTREAM_PREFIX,
    PORT_UPSTREAMS_MAX,
    PORTS_KEY,
    PROXY_HEADERS_KEY,
    SERVICES_BYTES_MAX,
    TLS_PIN_KEY,
    ServiceDeclaration,
    UpstreamDeclaration,
    is_option_key,
)
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.mesh import local_listeners as listeners
from proconsul.domain.mesh.device_ports import with_device_port
from proconsul.domain.mesh.service_options import NO_CHECK, RESERVED_META
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.mesh.envoy.settings import Settings
from proconsul.util.address import Address
from proconsul.util.fingerprints import parse_fingerprint
from proconsul.util.goduration import format_duration

_LOOPBACK = "127.0.0.1"
_CLEARED: dict[str, dict[str, Any]] = {
    "-address": {"address": ""},
    "-check": {"check": ""},
    "-external": {"external_host": "", "tls_server_name": ""},
    "-tag": {"tags": ()},
    "-upstream": {"upstreams": ()},
    "-upstream-bind": {"upstream_bind": ""},
}


def declare_all(definitions: Iterable[ServiceDefinition]) -> list[ServiceDeclaration]:
    """Returns valid declarations of the added instances, in the order of their sidecars' ports."""
    found = [
        (decode_service_definition(nested).service, row)
        for row in definitions
        if MANAGED_BY.items() <= (row.service.meta or {}).items()
        and (nested := row.service.connect.sidecar_service)
    ]
    found.sort(key=lambda pair: pair[0].port)
    declared = (_validated(_declare(row, sidecar)) for sidecar, row in found)
    return list({row.id: row for row in declared if row.has_valid_names}.values())


def _declare(definition: ServiceDefinition, sidecar: NodeService) -> ServiceDeclaration:
    service = definition.service
    proxy = sidecar.proxy
    target = ExternalTarget.from_config(proxy.config, service.port)
    meta = {key: value for key, value in (service.meta or {}).items() if not is_option_key(key)}
    meta |= _options(definition, target)
    upstreams = [row for row in proxy.upstreams or () if row.destination_type != "prepared_query"]
    to_ports = [_upstream(row) for row in upstreams if row.device_port]
    remembered = [row for row in to_ports if row.is_valid][:PORT_UPSTREAMS_MAX]
    meta |= {f"{PORT_UPSTREAM_PREFIX}{row.port}": json.encode(row).decode() for row in remembered}
    hosts = (host for row in upstreams for host, _ in _aliases(row))
    declared = ServiceDeclaration(
        name=service.service,
        id=service.id or service.service,
        port=service.port,
        address="" if proxy.local_service_address == _LOOPBACK else proxy.local_service_address,
        check=_check_target(definition),
        upstreams=tuple(_upstream(row) for row in upstreams if not row.device_port),
        upstream_bind=next((host for host in hosts if not _is_of_name(host)), ""),
        name_port=listeners.declared_port(meta),
        timeout_ms=Settings(proxy.config).number("local_request_timeout_ms") or 0,
        tags=tuple(service.tags or ()),
        meta={key: meta[key] for key in sorted(meta.keys() - RESERVED_META)} or None,
        omitted=("-upstream",) if len(remembered) < len(to_ports) else (),
    )
    if target is None:
        return declared
    secret = {
        "-external": not target.host or (target.pin and not declared.tls_pin),
        "-tls-ca-file": target.ca_file,
        "-tls-cert-file": target.cert_file or target.key_file,
    }
    return replace(
        declared,
        address="",
        external_host=target.host,
        tls=target.uses_tls,
        tls_server_name=target.server_name,
        omitted=(*(flag for flag, value in secret.items() if value), *declared.omitted),
    )


def _options(definition: ServiceDefinition, target: ExternalTarget | None) -> dict[str, str]:
    """Returns the flags that a declaration keeps in its `meta`."""
    options = {}
    if definition.service.port and (interval := _check_interval(definition)) != CHECK_INTERVAL:
        options[CHECK_INTERVAL_KEY] = interval
    if target and (pin := parse_fingerprint(target.pin)):
        options[TLS_PIN_KEY] = pin
    if target and (target.further_ports or target.udp_ports):
        options[PORTS_KEY] = str(target.ports)
    if target and target.proxy_headers:
        options[PROXY_HEADERS_KEY] = "true"
    return options


def _check_target(definition: ServiceDefinition) -> str:
    """Returns the path and the query of the first check. A query may hold a secret, and is not valid."""
    try:
        url = urlsplit(definition.checks[0].http if definition.checks else "")
    except ValueError:
        return "?"
    return f"{url.path}?" if url.query else url.path


def _check_interval(definition: ServiceDefinition) -> str:
    if not definition.checks:
        return NO_CHECK
    interval_ns = definition.checks[0].interval_ns
    return format_duration(max(interval_ns / 1e9, 1)) if interval_ns else CHECK_INTERVAL


def _aliases(upstream: Upstream) -> list[Address]:
    texts = Settings(upstream.config).texts(listeners.ALIASES)
    return list(filter(None, map(listeners.parse_alias, texts)))


def _is_of_name(host: str) -> bool:
    return ip_address(host) in listeners.NAMES_NETWORK


def _upstream(upstream: Upstream) -> UpstreamDeclaration:
    peer = upstream.destination_peer
    place = f"{peer}.peer" if peer else upstream.datacenter
    callee = f"{upstream.destination_name}.{place}".rstrip(".")
    port = upstream.local_bind_port
    named = [number for host, number in _aliases(upstream) if _is_of_name(host)]
    return UpstreamDeclaration(
        name=with_device_port(callee, upstream.device_port or 0, is_udp=bool(upstream.device_udp)),
        port=port,
        name_port=next((number for number in named if number != port), port if named else 0),
        leaves_short_name=len(Settings(upstream.config).texts(listeners.HOST_NAMES)) == 1,
    )


def _validated(service: ServiceDeclaration) -> ServiceDeclaration:
    """Leaves out the values that the operator's edits have put beyond the forms of a declaration."""
    if "-upstream" in service.invalid_parts():
        valid = {
            row.name.lower(): row
            for row in service.upstreams
            if row.is_valid and "/" not in row.name
        }
        service = replace(_omitting(service, ["-upstream"]), upstreams=tuple(valid.values()))
    invalid = service.invalid_parts()
    return only_names(service) if ALL_OPTIONS in invalid else _omitting(service, invalid)


def _omitting(service: ServiceDeclaration, flags: Iterable[str]) -> ServiceDeclaration:
    for flag in flags:
        cleared = {"meta": _only_options(service)} if flag == "-meta" else _CLEARED[flag]
        service = replace(service, omitted=tuple(sorted({*service.omitted, flag})), **cleared)
    return service


def _only_options(service: ServiceDeclaration) -> dict[str, str] | None:
    """Invalid metadata must not take the pin with it."""
    return {key: value for key, value in (service.meta or {}).items() if is_option_key(key)} or None


def only_names(service: ServiceDeclaration) -> ServiceDeclaration:
    """Returns a declaration that reports the instance as missing, but cannot restore it."""
    return ServiceDeclaration(service.name, service.id, omitted=(ALL_OPTIONS,))


def within_limits(services: Sequence[ServiceDeclaration]) -> list[ServiceDeclaration]:
    """Returns as much as fits into one row. The largest declarations keep only their names."""
    kept = list(services[:INSTANCES_MAX])
    for at in sorted(range(len(kept)), key=lambda at: -len(json.encode(kept[at]))):
        if len(json.encode(kept)) <= SERVICES_BYTES_MAX:
            break
        kept[at] = only_names(kept[at])
    return kept
