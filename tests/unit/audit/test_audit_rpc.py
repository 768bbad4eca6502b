"""A server records every write that reaches its port, whatever the sender, and no secret in it."""

import asyncio
import hashlib
import json
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager, suppress
from copy import replace
from pathlib import Path
from typing import Any, get_args, get_origin
from unittest.mock import patch

import msgspec
import pytest

from proconsul.app.server import Server
from proconsul.audit import disclosures, objects
from proconsul.audit import log as audit_log
from proconsul.audit.calls import RpcAudit
from proconsul.audit.log import AuditLog
from proconsul.audit.redaction import Redactor
from proconsul.domain.acl import requests as acl
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.acl.types import ID_ACCESSOR, ID_SECRET
from proconsul.domain.base import encode, non_optional, raw_bytes
from proconsul.domain.enrolment.invitations import RedeemRequest
from proconsul.domain.enrolment.machines import SiteRequest
from proconsul.domain.kv import txn
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.kinds import ServiceIntentionsConfigEntry
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.client import enrol
from proconsul.federation.primary.promotion import handover
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.table import Method
from proconsul.settings.telemetry import AuditSink
from proconsul.util.errors import ProconsulError
from proconsul.util.type_aliases import expand_aliases
from tests.support.audit_support import find_events, read_events
from tests.support.enrolment_support import (
    GOSSIP_KEY,
    ROOT,
    Cluster,
    applicant,
    started_primary,
)
from tests.support.grpc_support import StatusError, connected

WRITES = [method for method in methods.METHODS.values() if not method.is_routine]
SECRET = re.compile(
    r"canary-(?:(?:\w+\.)(?:\w*(?:token|secret|jwt|pem|meta|value|payload)\w*|token_id|csr|rules|config|state"
    r"|output|notes|line|signature|certificate|encrypt|gossip_keys?|selector|tags|header|body)"
    r"|KeyringRequest\.key|PreparedQuery\.id|ACL\.id|\w+Request\.(?:acl|query_id\w*))\b"
)
"""The canaries of fields that hold secrets or values."""

cluster = pytest.fixture(started_primary, name="cluster")


def filled(kind: Any, label: str = "", depth: int = 0) -> Any:
    """Returns a value whose strings all say which field they are in."""
    if label.endswith(".sidecar_service"):
        return None
    while hasattr(kind, "__metadata__"):
        kind = get_args(kind)[0]
    kind = non_optional(kind)
    kind = ServiceIntentionsConfigEntry if kind is ConfigEntry else kind
    origin = get_origin(kind)
    arguments = get_args(kind)
    canary = f"canary-{label}"
    if origin is dict:
        return {canary: filled(arguments[1], label, depth)}
    if origin in (list, tuple):
        return origin(filled(item, label, depth) for item in arguments if item is not ...)
    if kind is msgspec.Raw:
        return raw_bytes(canary.encode())
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return kind(**{
            field.name: filled(expand_aliases(field.type), f"{kind.__name__}.{field.name}", depth + 1)
            for field in msgspec.structs.fields(kind)
            if field.required or (depth < 5 and not field.name.startswith("raw_"))
            or field.name == "raw_value"
        })  # fmt: skip
    return canary if kind in (str, Any) else False if kind is bool else 0


@asynccontextmanager
async def audited(server: Server) -> AsyncIterator[Path]:
    assert server.config.state_dir
    path = server.config.state_dir / "audit.json"
    sink = AuditSink("a", str(path), 0o600, 0, 0, 0)
    async with aclosing(
        AuditLog([sink], server.config.identity, server.acl, server.metrics)
    ) as log:
        await log.start()
        server.audit_with(RpcAudit(log, server.store))
        yield path


async def send(server: Server, method: Method, request: Any, port: int = 1) -> str:
    """Returns the error, or ""."""
    try:
        await server.conditional_reads.dispatch(
            method.name, encode(request), PeerInfo(("10.0.0.9", port))
        )
    except ProconsulError as error:
        return str(error)
    return ""


def test_every_write_has_a_list_of_fields() -> None:
    assert [method for method in WRITES if method.request not in objects.FIELDS] == []


def test_every_listed_field_exists_and_holds_no_secret() -> None:
    for kind, entries in objects.FIELDS.items():
        message = filled(kind)
        for entry in entries.split():
            value = message
            for name in entry.rpartition("=")[2].lstrip("*").split("."):
                value = getattr(value, name)
        assert not SECRET.findall(json.dumps(Redactor("", lambda _: False, 9).redact(message)))


async def test_every_write_and_every_denial_is_recorded_without_secrets(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handover, "CATCH_UP_S", 0.001)  # a primary never catches up
    expected = []
    port = 0
    async with audited(cluster.first) as path:
        for method in methods.METHODS.values():
            for token in ("", "canary-unknown.token", ROOT):
                request = filled(method.request)
                port = port + 1
                options = {"token": token, "datacenter": "dc1", "filter": "", "peer_name": ""}
                request = replace(
                    request, **{k: v for k, v in options.items() if hasattr(request, k)}
                )
                if token == ROOT and method.is_read:
                    continue
                error = await send(cluster.first, method, request, port)
                is_denied = "Permission denied" in error or "ACL not found" in error
                if is_denied or method in WRITES:
                    expected.append((method.name, f"10.0.0.9:{port}", is_denied))
    events = {event["request"].get("remote_addr"): event for event in read_events(path)}
    assert sum(is_denied for *_, is_denied in expected) > 100
    for name, address, is_denied in expected:
        assert events[address]["request"]["endpoint"] == name
        assert events[address]["response"]["outcome"] == "denied" or not is_denied
    assert {name for name, address, _ in expected if "object" not in events[address]} == set()
    assert not SECRET.findall(path.read_text())
    assert ROOT not in path.read_text()


async def test_joins_and_writes_of_another_datacenter_are_recorded(cluster: Cluster) -> None:
    async with audited(cluster.first) as path:
        await cluster.add_gateway()
        second, enrolment = await cluster.add_server("s2", "dc2")
        line = await cluster.invite()
        with pytest.raises(ProconsulError):
            await enrol(replace(line, secret=line.secret[::-1]), applicant("intruder"))
        write = KVSRequest(token=ROOT, datacenter="dc1", op="set", dir_ent=DirEntry(key="far"))
        async with asyncio.timeout(30):
            while await send(second, methods.KVS_APPLY, write):  # noqa: ASYNC110 - until gossip has a route
                await asyncio.sleep(0.05)
    (join,) = find_events(path, object={"rpc": "Invitation.Redeem", "node": "s2", "target": "dc2"})
    assert join["object"]["invitation"] in {row.id for row in await cluster.invitations()}
    assert find_events(path, "denied", object={"node": "intruder"})
    assert find_events(path, object={"key": "far"})[0]["request"]["certificate"][0].endswith(
        "dc2/server/s2"
    )
    for secret in (ROOT, GOSSIP_KEY, line.secret[::-1], *enrolment.tokens.values()):
        assert secret not in path.read_text()


async def test_a_sender_cannot_hide_a_write(cluster: Cluster) -> None:
    server = cluster.first

    def write(key: str, token: str = ROOT, size: int = 1) -> KVSRequest:
        return KVSRequest(
            token=token, op="set", dir_ent=DirEntry(key=key, raw_value=raw_bytes(b"v" * size))
        )

    async with audited(server) as path:
        abandoned = asyncio.ensure_future(send(server, methods.KVS_APPLY, write("abandoned")))
        await asyncio.sleep(0)
        abandoned.cancel()
        with suppress(asyncio.CancelledError):
            await abandoned
        await send(server, methods.KVS_APPLY, write('a"\n\u2028\udcff'))
        await send(server, methods.KVS_APPLY, write("large", "", 500_000))
        await send(server, methods.KVS_APPLY, write("tokens/" + cluster.initial_tokens["agent"]))
        # This transaction is applied, and then fails because its response is too large.
        ops = [
            txn.TxnKVOp("set", write("big", size=700_000).dir_ent),
            *[txn.TxnKVOp("get", DirEntry(key="big"))] * 120,
        ]
        ops.append(txn.TxnKVOp("set", DirEntry(key="last")))
        assert await send(
            server,
            methods.TXN_APPLY,
            txn.TxnRequest(token=ROOT, ops=[txn.TxnOp(kv=op) for op in ops]),
        )
    assert find_events(path, "unknown", object={"key": "abandoned"})
    assert find_events(path, object={"key": 'a"\n\u2028\\udcff'})
    assert find_events(path, object={"key": "tokens/<hidden>"})
    assert find_events(path, "denied", request={"endpoint": "KVS.Apply"})
    (padded,) = find_events(path, "unknown", object={"rpc": "Txn.Apply"})
    assert padded["object"]["ops"][-1] == {"kv": {"op": "set", "key": "last"}}


async def test_a_sender_cannot_hide_a_name_by_making_it_a_secret(cluster: Cluster) -> None:
    server = cluster.first
    key = "production/database/password"
    like_secrets = [
        "12345678-1234-1234-1234-123456789abc",
        "a/token=b",
        "eyJa.eyJ" + "b" * 40,
        "c" * 600,
    ]
    cases = [(key, key), (key[3:-3], key), *((name, name) for name in like_secrets)]
    async with audited(server) as path:
        for secret, name in cases:
            legacy = acl.ACLRequest(token=ROOT, op="set", acl=ACL(id=secret, type="management"))
            assert not await send(server, methods.ACL_APPLY, legacy)
            write = KVSRequest(token=secret, op="set", dir_ent=DirEntry(key=name))
            assert not await send(server, methods.KVS_APPLY, write)
    assert len(find_events(path, object={"key": key})) == 2
    for name in like_secrets:
        assert find_events(path, object={"key_sha256": hashlib.sha256(name.encode()).hexdigest()})
        assert name not in path.read_text()


@pytest.mark.parametrize("keeps_names", [False, True])
def test_a_chosen_secret_stays_only_in_the_names_of_a_change(keeps_names: bool) -> None:
    secret = "Catalog.Deregister"
    fields = {"endpoint": secret, "services": ["web", secret], "description": secret}
    shown = Redactor(secret, secret.__eq__, 9, keeps_names=keeps_names).redact(fields, is_name=True)
    digest = hashlib.sha256(secret.encode()).hexdigest()
    hidden = {
        "endpoint": "<hidden>",
        "endpoint_sha256": digest,
        "services": ["web", "<hidden>"],
        "services_sha256": [digest],
    }
    assert shown == (fields if keeps_names else hidden) | {"description": "<hidden>"}


async def test_a_sender_cannot_hide_its_origin_by_using_it_as_the_token(cluster: Cluster) -> None:
    address = "192.168.100.200:1"
    name = "client.dc1.consul"
    peer = PeerInfo(("192.168.100.200", 1), dns_names=(name,))
    async with audited(cluster.first) as path:
        for token in (address, name):
            body = encode(KVSRequest(token=token, op="set", dir_ent=DirEntry(key="a")))
            with pytest.raises(ProconsulError):
                await cluster.first.conditional_reads.dispatch("KVS.Apply", body, peer)
    origin = {"remote_addr": address, "certificate": [name]}
    assert len(find_events(path, "denied", request=origin)) == 2


async def test_a_flood_without_a_token_is_counted_and_displaces_nothing(cluster: Cluster) -> None:
    server = cluster.first
    write = KVSRequest(op="set", dir_ent=DirEntry(key="a"))
    # The error quotes this name, which must not get the event past the limit.
    intruder = replace(applicant("a"), node="leadership lost" + "\1" * 500)
    with patch.multiple(audit_log, TOKENLESS_BYTES_PER_S=0, TOKENLESS_BURST_BYTES=10_000):
        async with audited(server) as path:
            for number in range(50):
                await send(server, methods.INVITATION_REDEEM, RedeemRequest(applicant=intruder))
                await send(server, methods.KVS_APPLY, replace(write, token=f"invented-{number}"))
                await send(server, methods.KVS_APPLY, "not a request")
            for token in (ROOT, cluster.initial_tokens["agent"]):
                await send(server, methods.KVS_APPLY, replace(write, token=token), port=2)
    assert path.stat().st_size < 20_000
    for outcome in ("success", "denied"):
        assert find_events(path, outcome, request={"remote_addr": "10.0.0.9:2"})
    events = read_events(path)
    recorded = [row for row in events if row["request"].get("remote_addr") == "10.0.0.9:1"]
    counted = [row for row in events if row["request"]["operation"] == "throttled"]
    assert len(recorded) + sum(row["object"]["events"] for row in counted) == 150


async def test_a_denied_subscription_is_recorded(cluster: Cluster) -> None:
    server = cluster.first
    async with (
        audited(server) as path,
        connected(server.config.addresses.rpc_advertise, DirectDialer(server.tls)) as client,
    ):
        with pytest.raises(StatusError):
            await client.receive(await client.subscribe(1, "web", "canary"))
    assert find_events(path, "denied", auth={"accessor_id": "unknown"}, object={"name": "web"})
    assert "canary" not in path.read_text()


def test_no_part_of_a_secret_remains_where_a_name_is_cut() -> None:
    redact = Redactor("", ROOT.__eq__, 1).redact
    assert not [size for size in range(450, 600) if "aa" in redact("x" * size + ROOT + "x" * 99)]


def secret_fields(kind: Any, seen: set[type]) -> Iterator[str]:
    for argument in get_args(kind):
        yield from secret_fields(argument, seen)
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind not in seen:
        seen.add(kind)
        for field in msgspec.structs.fields(kind):
            name = f"{kind.__name__}.{field.name}"
            yield from re.findall(
                r"\.(?:secret\w*|tokens?|gossip\w*keys?|encrypt\w*)$|^(?:ACL\.id|Conflict\.row)$",
                name,
            )
            yield from secret_fields(expand_aliases(field.type), seen)


def test_every_response_with_a_field_for_secrets_is_audited() -> None:
    reads = [method for method in methods.METHODS.values() if method.is_routine]
    revealing = {method for method in reads if any(secret_fields(method.response, set()))}
    known_to_caller = {methods.ACL_GET, methods.BRANCH_ANONYMOUS_TOKEN}
    with_encoded_rows = {methods.REPLICATION_CHANGES}
    assert (revealing | with_encoded_rows) - known_to_caller == disclosures.SECRETS.keys()
    for method in disclosures.SECRETS.keys() - with_encoded_rows:
        assert not method.is_cacheable
        noted = disclosures.disclosed(method, filled(method.response))
        assert noted["secrets"] == 1
        assert not SECRET.findall(json.dumps(noted))


async def test_a_read_is_recorded_if_it_reveals_a_secret(cluster: Cluster) -> None:
    server = cluster.first
    secret = cluster.initial_tokens["dns"]
    accessor = server.acl.accessor(secret)
    by_accessor = acl.ACLTokenGetRequest(token_id=accessor, token_id_type=ID_ACCESSOR)
    reads = [
        (methods.ACL_TOKEN_READ, by_accessor, True),
        (methods.ACL_TOKEN_LIST, acl.ACLTokenListRequest(include_global=True), True),
        (methods.ACL_TOKEN_BATCH_READ, acl.ACLTokenBatchGetRequest(accessor_ids=[accessor]), True),
        (methods.ENROLMENT_SITE, SiteRequest(), True),
        (
            methods.ACL_TOKEN_READ,
            replace(by_accessor, token_id=secret, token_id_type=ID_SECRET),
            False,
        ),
        (methods.PREPARED_QUERY_LIST, DCSpecificRequest(), False),
    ]
    async with audited(server) as path:
        for port, (method, request, _) in enumerate(reads):
            assert not await send(server, method, replace(request, token=ROOT), port)
    reader = {"accessor_id": server.acl.accessor(ROOT)}
    for port, (_, _, is_recorded) in enumerate(reads):
        found = find_events(path, auth=reader, request={"remote_addr": f"10.0.0.9:{port}"})
        assert len(found) == is_recorded
    assert find_events(path, object={"secrets": 1, "secrets_of": [accessor]})
    assert not [text for text in (ROOT, secret, GOSSIP_KEY) if text in path.read_text()]
