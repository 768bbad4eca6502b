"""Every field, kind and value of a missing feature is reported."""

from collections.abc import Iterator
from typing import Any, get_args, get_origin

import pytest
from msgspec import Struct

from proconsul.domain.catalog.types import RegisterRequest
from proconsul.domain.fields import Field, Tag, declared_fields
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.domain.queries.types import PreparedQuery
from proconsul.state.portability import UNKNOWN, examine
from proconsul.util import unsupported
from proconsul.wire.msgpack import pack

ID = "11111111-2222-3333-4444-555555555555"
INFORMATIVE = {"CentrallyConfigured", "PeerMeta", "Interval", "Timeout", "ExposedPort"}


def _features(type_: MessageType, row: dict[str, Any]) -> set[str]:
    body = pack(row)
    if type_ is MessageType.CONFIG_ENTRY:
        body = pack(pack(row["Kind"]) + pack({"Entry": {"Name": "x", **row}}))
    _, found = examine([pack({"LastIndex": 1}), bytes([type_]) + body])
    return {feature for feature, _ in found}


def _uses(type_: Any) -> Iterator[tuple[Field, Any]]:
    """Yields each refused or kept field below a type, and a value of that type that sets only it."""
    if isinstance(type_, type) and issubclass(type_, Struct):
        for field in declared_fields(type_):
            name = field.encode_name
            if unsupported.explain_field(name) or Tag.KEPT in field.tags:
                yield field, {name: [{"Name": "x"}] if name == "EnvoyExtensions" else "other"}
            else:
                yield from ((found, {name: value}) for found, value in _uses(field.type))
    for argument in get_args(type_):
        for found, value in _uses(argument):
            containers: dict[Any, Any] = {list: [value], dict: {"*": value}}
            yield found, containers.get(get_origin(type_), value)


def test_every_declared_field_is_reported() -> None:
    service = {"ID": "s", "Service": "s"}
    rows: list[tuple[MessageType, type, dict[str, Any]]] = [
        *((MessageType.CONFIG_ENTRY, type_, {"Kind": kind}) for kind, type_ in ENTRY_TYPES.items()),
        (MessageType.PREPARED_QUERY, PreparedQuery, {"ID": ID}),
        (MessageType.REGISTER, RegisterRequest, {"Node": "n"}),
    ]
    checked = 0
    for record, type_, base in rows:
        for field, row in _uses(type_):
            name = field.encode_name
            feature = unsupported.explain_field(name)
            if not feature:
                assert name in INFORMATIVE | {"MutualTLSMode"}
            elif name == "EnvoyExtensions":  # Stored ones work, unless they are invalid.
                if record is MessageType.CONFIG_ENTRY:
                    assert _features(record, base | row) == {unsupported.EXTENSION_SETTINGS}
                    checked += 1
            elif name == "PeerName":  # registrations cannot set it, but imports do
                assert not _features(record, base | {name: "east"})
            elif feature != unsupported.NAMESPACES and not row.keys() & {"Check", "Checks"}:
                if record is MessageType.REGISTER:
                    row["Service"] = service | row.get("Service", {})
                assert feature in _features(record, base | row), (base, row)
                checked += 1
    assert checked > 5


def test_every_refused_name_and_kind_is_reported() -> None:
    for name, feature in {**unsupported._FIELDS, "Novel": UNKNOWN}.items():
        assert _features(MessageType.CONFIG_ENTRY, {"Kind": "mesh", name: "other"}) == {feature}
    for kind, feature in {**unsupported.KINDS, "novel": UNKNOWN}.items():
        assert _features(MessageType.CONFIG_ENTRY, {"Kind": kind}) == {feature}


def _proxy(kind: str = "connect-proxy", **proxy: Any) -> dict[str, Any]:
    return {"Node": "n", "Service": {"ID": "p", "Service": "p", "Kind": kind, "Proxy": proxy}}


@pytest.mark.parametrize(
    ("record", "row", "feature"),
    [
        ("ACL_AUTH_METHOD_SET", {"Name": "m", "Type": "aws-iam"}, unsupported.LOGINS),
        ("CONNECT_CA_CONFIG", {"Provider": "aws-pca"}, unsupported.CA_PROVIDER),
        ("CONNECT_CA_CONFIG", {"Provider": "vault", "Config": {"AuthMethod": {"Type": "gcp"}}},
         unsupported.CA_PROVIDER),
        ("REGISTER", _proxy(MutualTLSMode="permissive"), unsupported.PROXY_TLS_MODE),
        ("REGISTER", _proxy(Config={unsupported.COLLECTOR_SETTING: "/d"}), unsupported.COLLECTOR),
        ("REGISTER", _proxy(Upstreams=[{"DestinationPort": "a"}]),
         unsupported.explain_field("DestinationPort")),
        ("PREPARED_QUERY",
         {"ID": ID, "Template": {"Type": "name_prefix_match"}, "Service": {"Service": "${1 + 1}"}},
         unsupported.TEMPLATES),
    ],
)  # fmt: skip
def test_values_are_reported(record: str, row: dict[str, Any], feature: str) -> None:
    assert _features(MessageType[record], row) == {feature}
