"""Converts definitions in files: services and checks to request bodies of the HTTP API, and config entries.

Some settings that Consul added in version 1.9 or later are ignored with a warning, since the service works
without them. Others stop the agent from starting, because the service would not be reachable, or could be
reached by clients that should not reach it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from proconsul.config.errors import SettingError
from proconsul.config.schema import CHECK, SERVICE, ListOf, MapOf, ValueKind
from proconsul.domain.catalog.definitions import CheckType, DefinitionError, validate_status
from proconsul.domain.catalog.later_fields import without_later_fields
from proconsul.domain.fields import declared_fields
from proconsul.domain.golang.parse import GoDecodeError
from proconsul.domain.golang.weak_decode import WeakDecodeError
from proconsul.util.goduration import format_duration_ns
from proconsul.util.naming import go_name
from proconsul.util.refusal import Refusal
lazy from proconsul.domain.api.json_decode import decode_service_definition
lazy from proconsul.domain.api.registration import malformed_address, service_problem
lazy from proconsul.domain.mesh.config_entries.entry import ConfigEntryError, InvalidEntryError
lazy from proconsul.domain.mesh.config_entries.forms import from_map

_SPECIAL = {
    field.config_name: field.encode_name for field in declared_fields(CheckType) if not field.alias
}
"""The names of some fields of checks do not follow from `go_name`."""
_CHECK_OF_SERVICE = _SPECIAL | {"id": "CheckID"}
"""Consul's API has two types of checks, with different names for the ID."""

SERVICE_KINDS = frozenset(
    {"", "connect-proxy", "mesh-gateway", "terminating-gateway", "ingress-gateway", "api-gateway"}
)


def service_body(tree: Mapping[str, Any], source: str) -> dict[str, Any]:
    """Returns the body of `PUT /v1/agent/service/register`. Raises SettingError."""
    name = tree.get("name") or tree.get("id") or ""
    if not name:
        raise SettingError(
            "service has no name", key="services.name", source=source, remedy='Set name = "..."'
        )
    kind = tree.get("kind", "")
    if kind not in SERVICE_KINDS:
        raise SettingError(
            f'service "{name}": unknown kind "{kind}"',
            key="services.kind",
            source=source,
            remedy=f"Use one of {', '.join(sorted(SERVICE_KINDS - {''}))}, or none",
        )
    checks = [*tree.get("checks", ()), *([tree["check"]] if "check" in tree else ())]
    for check in checks:
        _validate_check(check, f'service "{name}"', source)
    weights = tree.get("weights", {})
    if any(not 0 <= w <= 65535 for w in weights.values()) or weights.get("passing", 1) < 1:
        raise SettingError(
            f"Invalid weight definition for service {name}: Passing must be greater than 0",
            key="services.weights",
            source=source,
            remedy="Give weights between 1 and 65535",
        )
    body = _go({**tree, "name": name}, SERVICE)
    if problem := _refused_by_the_catalog(body):
        raise SettingError(
            f'service "{name}": {problem}', key="services", source=source,
            remedy="Correct the definition, because the catalog would refuse it",
        )  # fmt: skip
    return body


def _refused_by_the_catalog(body: dict[str, Any]) -> Refusal | None:
    try:
        problem = service_problem(decode_service_definition(body))
    except GoDecodeError as error:
        return Refusal(str(error))
    return Refusal(" ".join(problem.reason.split())) if problem else None


def malformed_addresses(bodies: Iterable[Mapping[str, Any]]) -> list[str]:
    """Returns a message for each result of `service_body` that an agent would refuse as a new service.

    They do not stop the start, because the file may be older than that rule. A reload refuses new ones.
    """
    definitions = (decode_service_definition(dict(body)) for body in bodies)
    return [
        f'service "{definition.service.id or definition.service.service}": {problem}'
        for definition in definitions
        if (problem := malformed_address(definition))
    ]


def check_body(tree: Mapping[str, Any], source: str) -> dict[str, Any]:
    """Returns the body of `PUT /v1/agent/check/register`. Raises SettingError."""
    name = tree.get("name") or tree.get("id") or ""
    if not name:
        raise SettingError(
            "check has no name", key="checks.name", source=source, remedy='Set name = "..."'
        )
    _validate_check(tree, f'check "{name}"', source)
    return _go({**tree, "name": name}, CHECK)


def _validate_check(check: Mapping[str, Any], owner: str, source: str) -> None:
    durations = {f"{name}_ns": round(check.get(name, 0.0) * 1e9) for name in ("interval", "ttl")}
    same = {name: check[name] for name in CheckType.__struct_fields__ if name in check}
    try:
        CheckType(**same, **durations, script_args=check.get("args")).validate()
        if check.get("status") and not validate_status(check["status"]):
            raise DefinitionError("Bad check status")
    except DefinitionError as error:
        raise SettingError(
            f"{owner}: {error}", key="check", source=source,
            remedy='For example: check { http = "http://localhost/health" interval = "10s" }',
        ) from None  # fmt: skip


def _go(
    tree: Mapping[str, Any], schema: Mapping[str, Any], names: Mapping[str, str] = _SPECIAL
) -> dict[str, Any]:
    out: dict[str, Any] = {}
    for key, value in tree.items():
        spec = schema[key]
        name = names.get(key) or go_name(key)
        if spec is ValueKind.DURATION:
            out[name] = format_duration_ns(round(value * 1e9))
        elif isinstance(spec, ListOf):
            out[name] = [_go_nested(item, spec.section) for item in value]
        elif isinstance(spec, MapOf):
            out[name] = {k: _go_nested(v, spec.section) for k, v in value.items()}
        elif isinstance(spec, ValueKind):
            out[name] = value
        else:
            out[name] = _go_nested(value, spec)
    return out


def _go_nested(tree: Mapping[str, Any], schema: Mapping[str, Any]) -> dict[str, Any]:
    return _go(tree, schema, _CHECK_OF_SERVICE if schema is CHECK else _SPECIAL)


def without_later_settings(service: Mapping[str, Any], source: str) -> Mapping[str, Any]:
    """Returns the definition without the unknown settings. Raises SettingError."""
    known = without_later_fields(service)
    if known.unsupported:
        path, remedy = next(iter(known.unsupported.items()))
        raise SettingError(
            f'service "{_name(service)}": {path} is not supported yet',
            key=f"services.{path}", source=source, remedy=remedy,
        )  # fmt: skip
    return known.service


def _name(service: Mapping[str, Any]) -> str:
    return str(service.get("name") or service.get("id", ""))


_BOOTSTRAP = "config_entries.bootstrap"


def bootstrap_entries(raw: Sequence[Mapping[str, Any]], source: str) -> tuple[Any, ...]:
    """Returns the entries, normalised and validated. Raises SettingError with Consul's message."""
    if not raw:
        return ()
    entries = []
    for at, raw_entry in enumerate(raw):
        try:
            entry = from_map(dict(raw_entry)).normalize()
            entry.validate()
        except (ConfigEntryError, InvalidEntryError, WeakDecodeError) as error:
            raise SettingError(
                f"{_BOOTSTRAP}[{at}]: {error}",
                key=_BOOTSTRAP,
                source=source,
                remedy="Correct the config entry",
            ) from None
        entries.append(entry)
    return tuple(entries)
