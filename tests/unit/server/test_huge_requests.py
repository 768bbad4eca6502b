"""No field of any request crashes an endpoint or poisons the log, however large or odd it is."""

import logging
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, partial
from typing import Any, get_args, get_origin

import msgspec
import pytest
from msgspec import Raw

from proconsul.app.server import Server
from proconsul.domain.base import decode, encode, non_optional, raw_bytes
from proconsul.domain.catalog.bounds import MESH_NAME_CHARS_MAX
from proconsul.domain.fields import declared_fields
from proconsul.domain.log.loose_fields import check_loose_fields
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.options import QueryOptions
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Method
from proconsul.settings.acl import AclSettings, AclTokens
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError, WireError
from tests.support.server_support import running, server_config
from tests.support.waiting import until

MASTER = "5a000000-0000-0000-0000-000000000001"

_SERVICE = {"Service": "web", "Port": 1}
_PROXY = {**_SERVICE, "Kind": "connect-proxy", "Proxy": {"DestinationServiceName": "web"}}
_NAMED = {"Node": "n", "Name": "web", "ServiceName": "web", "Key": "k", "TagFilter": True}
_QUERY = {"Name": "q", "Service": {"Service": "web"}}
_INTENTION = {"SourceName": "a", "DestinationName": "b", "Action": "allow"}
VALID: dict[str, dict[str, Any]] = {
    methods.CATALOG_REGISTER: {"Address": "10.0.0.1", "Service": _PROXY},
    methods.KVS_APPLY: {"Op": "set", "DirEnt": {"Key": "k"}},
    methods.SESSION_APPLY: {"Op": "create", "Session": {"Node": "n"}},
    methods.COORDINATE_UPDATE: {"Coord": {"Vec": [0.0] * 8}},
    methods.FEDERATION_STATE_APPLY: {"Op": "upsert", "State": {"Datacenter": "dc2"}},
    methods.ACL_POLICY_SET: {"Policy": {"Name": "p"}},
    methods.ACL_ROLE_SET: {"Role": {"Name": "r"}},
    methods.ACL_APPLY: {"Op": "set", "ACL": {"Type": "client"}},
    methods.CONFIG_ENTRY_GET: {"Kind": "service-defaults"},
    methods.INTENTION_APPLY: {"Op": "create", "Intention": _INTENTION},
    methods.INTENTION_MATCH: {"Match": {"Type": "source"}},
    methods.INTENTION_CHECK: {"Check": {"SourceType": "consul"}},
    methods.PREPARED_QUERY_APPLY: {"Op": "create", "Query": _QUERY},
    methods.PREPARED_QUERY_EXECUTE_REMOTE: {"Query": _QUERY},
}
"""Fields that lead a request past the first checks of its endpoint."""
VALID_ITEMS: dict[str, dict[str, Any]] = {
    "TxnKVOp": {"Verb": "set", "DirEnt": {"Key": "k"}},
    "TxnNodeOp": {"Verb": "set", "Node": {"Node": "n"}},
    "TxnServiceOp": {"Verb": "set", "Node": "n", "Service": _PROXY},
    "TxnCheckOp": {"Verb": "set", "Check": {"Node": "n", "CheckID": "c"}},
    "HealthCheck": {"CheckID": "c"},
    "Upstream": {"DestinationName": "db", "LocalBindPort": 1},
    "ACLServiceIdentity": {"ServiceName": "web"},
}

type Variants = Iterator[tuple[str, Any]]
TEXTS = (
    "\u0101" * (MESH_NAME_CHARS_MAX - 1) + "\udcff",
    "\u2028" * (60_000 // 3),
    "1s" * (60_000 // 2),
)
VARIED: dict[Any, None] = {str: None, Any: None}
"""The types of the fields in which `variants` puts texts."""
COUNTS = (900, 7000)


def variants(type_: Any, valid: Any, texts: tuple[str, ...], counts: tuple[int, ...]) -> Variants:
    """Yields (path, value) for values that are `valid`, except for one large text, list or map."""
    type_ = non_optional(type_)
    deeper = partial(variants, texts=texts, counts=counts)
    if type_ in VARIED:
        yield from ((f" of {len(text)}", text) for text in texts)
    elif get_origin(type_) in {list, dict}:
        inner = get_args(type_)[-1]
        is_list = get_origin(type_) is list
        yield from ((f" of {count}", _many(type_, count)) for count in counts)
        for path, value in deeper(inner, _item(inner, 0)):
            yield f"[]{path}", [value] if is_list else {"a": value}
        if not is_list:
            yield from ((f"{{}} of {len(text)}", {text: _item(inner, 0)}) for text in texts)
    elif isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        valid = valid or VALID_ITEMS.get(type_.__name__, {})
        for field in declared_fields(type_):
            key = field.encode_name
            for path, value in deeper(field.type, valid.get(key)):
                yield f".{key}{path}", {**valid, key: value}


@cache
def _many(type_: Any, count: int) -> Raw:
    items = {str(number): _item(get_args(type_)[-1], number) for number in range(count)}
    return Raw(encode(list(items.values()) if get_origin(type_) is list else items))


def _item(type_: Any, number: int) -> Any:
    type_ = non_optional(type_)
    if type_ in {str, Any}:
        return f"!{number}\udcff"
    if isinstance(type_, type) and issubclass(type_, msgspec.Struct):
        return VALID_ITEMS.get(type_.__name__, {})
    return [] if get_origin(type_) is list else {} if get_origin(type_) is dict else 0


def requests(method: Method, token: str, **sizes: Any) -> Iterator[tuple[str, bytes]]:
    """Yields the encoded requests of a method. The options of reads are varied for one method only."""
    if method.request is ConfigEntryRequest:
        for kind, type_ in kinds.ENTRY_TYPES.items():
            for path, entry in variants(type_, {"Name": "web"}, **sizes):
                body = encode({"Op": "upsert", "Entry": Raw(encode(entry)), "Token": token})
                yield f"{kind}{path}", bytes(raw_bytes(encode(kind) + body))
        return
    valid = {**_NAMED, "Token": token, **VALID.get(method, {})}
    options = tuple(f".{name} " for name in QueryOptions.__struct_encode_fields__)
    for path, request in variants(method.request, valid, **sizes):
        if method is methods.CATALOG_LIST_NODES or not path.startswith(options):
            yield path, encode(request)


@pytest.mark.nightly
@pytest.mark.timeout(600)
async def test_no_large_field_of_an_anonymous_request_reaches_the_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.CRITICAL)  # parallel workers cannot report a log that is not UTF-8
    acl = AclSettings(enabled=True, default_policy="deny", tokens=AclTokens(master=MASTER))
    config = server_config("s1", bootstrap=True, acl=acl, connect_enabled=True, reconcile_s=600)
    server = Server(config, Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads and _is_quiet(server))
        peer = PeerInfo(("10.0.0.2", 1))
        before = server.store.version
        for name, method in METHODS.items():
            for path, body in requests(method, "", texts=TEXTS, counts=COUNTS):
                with suppress(ProconsulError):
                    await server.forwarder.dispatch(name, body, peer)
                assert server.store.version == before, f"{name}{path} reached the log"


def _is_quiet(server: Server) -> bool:
    """Returns True once the leader has written what it writes by itself."""
    store = server.store
    return store.catalog.node("s1").value is not None and bool(store.federation.all().value)


_PLACE = "PLACE..."
ODD_VALUES = {
    "a list as a key": b"\x81\x92\x01\x02\xa4oddA",
    "a number as a key": b"\x81\x01\xa6..oddB",
    "an extension": b"\xc7\x06\x05..oddC",
}
"""Values that a server may be unable to read in the log. Each is as long as the encoded `_PLACE`."""


@pytest.mark.parametrize("odd", ODD_VALUES.values(), ids=ODD_VALUES)
async def test_no_free_form_or_byte_field_lets_an_unreadable_value_into_the_log(
    odd: bytes, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL)
    monkeypatch.setitem(VARIED, Raw, None)
    monkeypatch.setitem(
        VALID, methods.CONNECT_CA_CONFIGURATION_SET, {"Config": {"Provider": "consul"}}
    )
    monkeypatch.setitem(
        VALID, methods.CATALOG_REGISTER, {"Address": "10.0.0.1", "Service": _SERVICE}
    )
    config = server_config("s1", bootstrap=True, connect_enabled=True, reconcile_s=600)
    server = Server(config, Metrics())
    stored: list[str] = []
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads and _is_quiet(server))
        propose = server.context._raft.apply
        commands: list[bytes] = []

        def note(data: bytes, deadline: float) -> Any:
            commands.append(data)
            return propose(data, deadline)

        monkeypatch.setattr(server.context._raft, "apply", note)
        for method in (method for method in METHODS.values() if not method.is_read):
            for path, body in requests(method, "", texts=(_PLACE,), counts=()):
                odd_body = body.replace(encode(_PLACE), odd)
                with suppress(ProconsulError):
                    await server.forwarder.dispatch(
                        method.name, odd_body, PeerInfo(("10.0.0.2", 1))
                    )
                if any(odd[-4:] in command for command in commands):
                    stored.append(method.name + path)
                commands.clear()
    assert not stored, "\n".join(stored)


_ODD_SERVICE = {"Node": "n", "Service": {"Service": "web", "Proxy": {"Config": {"a": {1: 2}}}}}
_WRITE = {"Verb": "set", "DirEnt": {"Key": "k"}}


@pytest.mark.parametrize(
    ("method", "body", "path"),
    [
        (
            methods.TXN_APPLY,
            {"Ops": [{"KV": _WRITE, "Service": _ODD_SERVICE}]},
            r"Ops\[0\].Service.Service.Proxy",
        ),
        (
            methods.TXN_APPLY,
            {"Ops": [{"KV": _WRITE}, {"Service": {**_ODD_SERVICE, "Verb": "get"}}]},
            r"Ops\[1\]",
        ),
        (
            methods.INTENTION_APPLY,
            {"Op": "delete", "Intention": {"Hash": {"a": 1}}},
            "Intention.Hash must be bytes",
        ),
        (
            methods.FEDERATION_STATE_APPLY,
            {"Op": "delete", "State": {"UpdatedAt": "soon"}},
            "State.UpdatedAt: ",
        ),
    ],
)
def test_fields_that_an_endpoint_does_not_use_are_checked_too(
    method: str, body: object, path: str
) -> None:
    request = decode(encode(body), method.request)
    with pytest.raises(WireError, match=path):
        check_loose_fields(request)
