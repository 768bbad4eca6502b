"""Consul 2.0.4 gets what it stores, and no other version gains by that (docs/design/compatibility.md)."""

import io
from typing import Any

import pytest

from proconsul.app.server_parts.consensus import _RaftPeers
from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import (
    BASELINE,
    CONSUL_1_16,
    CONSUL_2_0_4,
    CONSUL_2_1,
    THIS_BUILD,
    Release,
    announced_by,
    consul_release,
    snapshot_reader,
)
from proconsul.domain.acl.authorizer import AllowAll
from proconsul.domain.mesh import requests as m
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES, LOCAL_KINDS
from proconsul.domain.mesh.intentions.types import FORMAT_ENTRIES, FORMAT_KEY
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.proto.subscribe_pb2 import SubscribeRequest
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.server.capabilities.callers import ConsulCallers
from proconsul.server.grpc.messages import encode_update, subject_of
from proconsul.server.streaming.topics import Subject, Topic
from proconsul.state.portability import oldest_reader, unshareable
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
from tests.support.blocking import run_blocking
from tests.support.every_field import as_saved_for, leaves
from tests.support.grpc_support import message
from tests.support.later_rows import CERTIFICATE, ENTRIES, INTENTIONS
from tests.support.protobuf_wire import ProtoReader
from tests.unit.mesh.intentions.test_intention_entries import Server

CURVES = {"Kind": "mesh", "TLS": {"Incoming": {"ECDHCurves": ["X25519"]}}}
CONTAINS = "service-intentions.Sources.Permissions.HTTP.Header.Contains"
OF_1_19 = [kind for kind, row in ENTRY_TYPES.items() if CONSUL_2_0_4.has(row.NEEDS)]
OF_2_0 = [*OF_1_19, *LOCAL_KINDS, "rate-limit"]


def migrated_server() -> Server:
    server = Server()
    run_blocking(server.set_metadata(FORMAT_KEY, FORMAT_ENTRIES))
    return server


def read_from(address: str, server: Server, method: Any, request: Any) -> Any:
    return run_blocking(server.table[method].handler(request, Call(AllowAll(), (address, 1))))


def with_later_entries(beside: Release = THIS_BUILD) -> Server:
    server = migrated_server()
    server.run_beside(beside)
    for entry in ENTRIES:
        server.write(entry)
    return server


@pytest.mark.parametrize(
    ("versions", "release"),
    [
        ("2.0.4", CONSUL_2_0_4),
        ("2.0.4 2.0.4:abc", CONSUL_2_0_4),
        ("2.0.3", CONSUL_1_16),
        ("2.0.5", CONSUL_1_16),
        ("1.22.6", CONSUL_1_16),
        ("2.0.4 2.1.0", CONSUL_1_16),
        ("2.0.4 1.16.4", CONSUL_1_16),
        ("2.1.0", CONSUL_2_1),
    ],
)
def test_only_the_tested_version_is_credited(versions: str, release: Release) -> None:
    assert consul_release(*versions.split()) is release


def test_the_oldest_release_has_the_fields_that_consul_lacks_without_announcing_that() -> None:
    assert announced_by("fd9f8e8fc7bffffff") == BASELINE.capabilities
    assert Capability.BEYOND_CONSUL_2_0 in BASELINE.capabilities


def test_the_log_has_guards_only_among_our_own_servers() -> None:
    assert Capability.MESH_SCHEMA_2_1 in with_later_entries().store.tables.needed
    beside = with_later_entries(CONSUL_2_0_4).store.tables
    assert not beside.needed
    assert len(beside.config_entries) == len(ENTRIES)


def test_a_field_that_it_lacks_is_refused_though_it_has_the_others_of_that_capability() -> None:
    server = with_later_entries(CONSUL_2_0_4)
    with pytest.raises(ProconsulError, match=r"Consul 2\.0\.4, which cannot store .*ECDHCurves"):
        server.write(CURVES)


def test_it_may_join_a_state_that_has_only_its_fields() -> None:
    server = with_later_entries()
    tables = server.store.tables
    assert run_to_completion(unshareable(tables, CONSUL_1_16))
    assert not run_to_completion(unshareable(tables, CONSUL_2_0_4))
    assert oldest_reader(tables) is CONSUL_2_0_4, "an absent server may run it"
    server.write(CURVES)
    assert "ECDHCurves" in str(run_to_completion(unshareable(tables, CONSUL_2_0_4)))


def sent_by_raft(server: Server, stored: bytes, *, was_ours: bool = False) -> bytes:
    peers = _RaftPeers("dc1", server.router, None, lambda _: was_ours)  # type: ignore[arg-type]
    with peers.adapt_snapshot("i2", io.BytesIO(stored)) as file:
        return file.read()


@pytest.mark.parametrize("entry", [INTENTIONS, CERTIFICATE])
def test_an_unknown_server_waits_for_a_snapshot_that_would_hide_rows(entry: dict[str, Any]) -> None:
    server = migrated_server()
    server.write(ENTRIES[0])
    assert sent_by_raft(server, stored := b"".join(server.fsm.snapshot())) == stored
    server.write(entry)
    stored = b"".join(server.fsm.snapshot())
    with pytest.raises(ProconsulError, match="gossip does not know"):
        sent_by_raft(server, stored)
    assert sent_by_raft(server, stored, was_ours=True) == stored


@pytest.mark.parametrize(
    ("release", "is_real"), [(CONSUL_2_0_4, True), (CONSUL_1_16, False), (THIS_BUILD, False)]
)
def test_only_it_gets_the_real_rows_in_a_snapshot_of_raft(release: Release, is_real: bool) -> None:
    server = with_later_entries()
    server.run_beside(release)
    stored = b"".join(server.fsm.snapshot())
    sent = sent_by_raft(server, stored)
    paths = {leaf.path for leaf in leaves(sent)}
    assert (CONTAINS in paths) == ("file-system-certificate.Name" in paths) == is_real
    assert (b"dropped-" not in sent) == is_real
    assert leaves(as_saved_for(CONSUL_1_16, sent)) == leaves(stored)


def test_a_snapshot_keeps_its_guard_for_a_field_that_it_lacks() -> None:
    server = with_later_entries()
    server.write(CURVES)
    assert b"dropped-capabilities" in b"".join(server.fsm.snapshot(CONSUL_2_0_4))


@pytest.mark.parametrize("reader", [CONSUL_2_0_4, CONSUL_1_16])
def test_only_it_gets_the_real_rows_in_a_subscription(reader: Release) -> None:
    subject = Subject(Topic.CONFIG_ENTRIES, kind="service-intentions", reader=reader)
    event = encode_update(subject, from_map(INTENTIONS), is_delete=False)
    as_consul_sends = b"\x0a\x06x-team\x42\x03ops\x48\x01"
    assert (as_consul_sends in event) == (b"x-team" in event) == (reader is CONSUL_2_0_4)


@pytest.mark.parametrize("reader", [CONSUL_2_0_4, CONSUL_1_16])
@pytest.mark.parametrize(
    "tls",
    [
        {"Certificates": [{"Kind": CERTIFICATE["Kind"], "Name": "files"}]},
        {"SDS": {"ClusterName": "sds", "CertResource": "shop"}},
    ],
)
def test_only_it_gets_listeners_with_later_certificates(reader: Release, tls: Any) -> None:
    server = Server()
    listener = {"Name": "web", "Port": 443, "Protocol": "http", "TLS": tls}
    server.write({"Kind": "api-gateway", "Name": "edge", "Listeners": [listener]})
    subject = Subject(Topic.CONFIG_ENTRIES, kind="api-gateway", reader=reader)
    rows = run_to_completion(subject.query(server.store)).value
    assert bool(rows["edge"].listeners) == (reader is CONSUL_2_0_4)


def test_a_certificate_in_files_is_streamed_as_it_does() -> None:
    subject = subject_of(SubscribeRequest.FromString(message({1: 18, 9: True})))
    assert subject
    event = encode_update(subject, from_map(CERTIFICATE), is_delete=False)
    entry = ProtoReader(ProtoReader(ProtoReader(event).data(11)).data(2))
    assert (entry.integer(1), entry.data(18)) == (14, message({2: "/tls/cert", 3: "/tls/key"}))


@pytest.mark.parametrize("version", ["", "2", "2.0.3", "2.1.0", "1.22.0", "2.0.4+ent", "2.0.4\n"])
def test_no_snapshot_is_saved_for_an_untested_version(version: str) -> None:
    with pytest.raises(ProconsulError, match=r"name 2\.0\.4"):
        snapshot_reader(version)


@pytest.mark.parametrize(
    ("secondary", "kinds", "is_real"),
    [
        (CONSUL_2_0_4, OF_2_0, True),
        (CONSUL_2_0_4, OF_1_19, False),
        (CONSUL_1_16, OF_2_0, True),
        (CONSUL_2_1, OF_2_0, False),
    ],
)
def test_only_it_gets_the_real_rows_as_a_secondary(
    secondary: Release, kinds: list[str], is_real: bool
) -> None:
    server = with_later_entries()
    server.run_beside(secondary, "dc2")
    response = server.handle(methods.CONFIG_ENTRY_LIST_ALL, DCSpecificRequest(kinds=kinds))
    (source,) = next(row for row in response.entries if row.KIND == "service-intentions").sources
    assert source.action == ("" if is_real else "deny")


@pytest.mark.parametrize(
    ("builds", "is_real"),
    [(["2.0.4:"], True), (["1.16.4:"], False), (["2.0.4:", "1.16.4:"], False), ([], False)],
)
def test_only_it_gets_the_real_rows_as_a_client(builds: list[str], is_real: bool) -> None:
    server = with_later_entries()
    members = [
        Member("c", ("10.0.0.9", 8301), {"build": tag}, MemberStatus.ALIVE) for tag in builds
    ]
    members.append(Member("other", ("10.0.0.8", 8301), {"build": "2.0.4:"}, MemberStatus.ALIVE))
    server.replicas.callers = ConsulCallers(server.router, lambda: members)

    def read(method: Any, request: Any, address: str = "10.0.0.9") -> Any:
        return read_from(address, server, method, request)

    match = m.IntentionQueryMatch("destination", [m.IntentionMatchEntry("default", "api")])
    request = m.IntentionQueryRequest(match=match, exact=None)
    assert read(methods.INTENTION_MATCH, request, "10.0.0.8").matches[0][0].permissions
    assert bool(read(methods.INTENTION_MATCH, request).matches[0][0].permissions) == is_real
    gateway = read(methods.CONFIG_ENTRY_GET, m.ConfigEntryQuery(kind="api-gateway", name="edge"))
    assert bool(gateway.entry) == is_real


@pytest.mark.parametrize("follower", [{"build": "2.0.4:"}, {"build": "1.16.4:", "proconsul": "1"}])
@pytest.mark.parametrize("client", ["2.0.4", "1.16.4"])
def test_a_server_may_forward_the_read_of_any_agent(follower: dict[str, str], client: str) -> None:
    members = [
        Member("s2", ("10.0.0.2", 8301), {"role": "consul", **follower}, MemberStatus.ALIVE),
        Member("c1", ("10.0.0.8", 8301), {"role": "node", "build": "2.0.4:"}, MemberStatus.ALIVE),
        Member("c2", ("10.0.0.9", 8301), {"role": "node", "build": client}, MemberStatus.ALIVE),
    ]
    callers = ConsulCallers(Server().router, lambda: members)
    assert callers.agent_at(("10.0.0.2", 1)) is consul_release(client)
    assert callers.agent_at(("10.0.0.8", 1)) is CONSUL_2_0_4
