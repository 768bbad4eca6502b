"""Snapshots of later versions of Consul, made from a recorded one of 1.16.4."""

import json
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path
from typing import Any

import pytest

from proconsul.cli.main import main
from proconsul.compat import releases
from proconsul.domain.log.messages import IGNORE_UNKNOWN_TYPE_FLAG, MessageType
from proconsul.domain.mesh.config_entries.messages import open_request, snapshot_record
from proconsul.state.digest import digest
from proconsul.state.fsm import Fsm
from proconsul.state.portability import UNKNOWN, UNKNOWN_VALUES, examine, unshareable
from proconsul.state.restore import split_records
from proconsul.util.steps import run_to_completion
from proconsul.wire.msgpack import pack, unpack_large
from tests.support.kept_records import FEATURE_GATES, RECORDED_SNAPSHOT, state_in, with_records

ARCHIVE = RECORDED_SNAPSHOT.read_bytes()
STATE = state_in(ARCHIVE)[1]
HEADER = pack({"LastIndex": 1})
ID = "11111111-2222-3333-4444-555555555555"


def _record(type_: MessageType, **row: Any) -> bytes:
    is_entry = type_ is MessageType.CONFIG_ENTRY
    return bytes([type_]) + (snapshot_record(row["Kind"], pack(row)) if is_entry else pack(row))


def _server(version: str) -> bytes:
    service = {"ID": "consul", "Service": "consul", "Meta": {"version": version}}
    return _record(MessageType.REGISTER, Node="later", Address="192.0.2.1", Service=service)


def _restored(*chunks: bytes) -> Fsm:
    fsm = Fsm()
    fsm.restore(chunks)
    return fsm


def _check(path: Path, capsys: pytest.CaptureFixture[str], *records: bytes) -> tuple[int, Any]:
    (path / "a.snap").write_bytes(with_records(ARCHIVE, *records))
    status = main(["migrate", "check", f"-snapshot={path / 'a.snap'}", "-format=json"])
    return status, json.loads(capsys.readouterr().out)


@pytest.mark.parametrize(
    ("version", "status", "message"),
    [
        ("2.1.1", 0, "untested with Consul 2.1.1"),
        ("3.0.0", 0, "rules out only a rolling migration"),
        ("2.1.1+ent", 2, "change to the community edition"),
    ],
)
def test_any_version_of_the_community_edition_can_migrate_by_snapshot(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], version: str, status: int, message: str
) -> None:
    found, report = _check(tmp_path, capsys, _server(version), FEATURE_GATES)
    assert found == status
    assert message in str(report["Obstacles" if status else "Warnings"])
    assert "Feature gates are kept" in str(report["Warnings"])
    assert "snapshot restore" in str(report["Steps"])


@pytest.mark.parametrize(
    "record", [b"\x2e\x80", b"\x22\x80", b"\x40\x80", b"\xae\x80", b"\x2e\x80\x80"]
)
def test_the_check_names_an_unknown_type(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], record: bytes
) -> None:
    status, report = _check(tmp_path, capsys, record)
    assert status == 2
    assert f"type {record[0]}:" in str(report["Obstacles"])


def test_the_check_warns_if_acls_would_be_off(capsys: pytest.CaptureFixture[str]) -> None:
    for is_enabled in (True, False):
        flags = ["-server", "-bind=127.0.0.1", f"-hcl=acl {{ enabled = {json.dumps(is_enabled)} }}"]
        main(["migrate", "check", f"-snapshot={RECORDED_SNAPSHOT}", "--", *flags])
        assert ("set acl.enabled" in capsys.readouterr().out) != is_enabled


def test_feature_gates_stay_in_our_snapshots_and_change_nothing_else() -> None:
    fsm = _restored(*_restored(STATE, FEATURE_GATES).snapshot())
    for flag in (0, IGNORE_UNKNOWN_TYPE_FLAG):
        assert fsm.apply(1000, bytes([MessageType.FEATURE_GATES | flag]) + pack({})) is None
    assert b"".join(fsm.snapshot()).count(FEATURE_GATES) == 1
    # A replica that has only followed the log lacks the record.
    with_gates, without = (
        run_to_completion(digest(each.store.tables, b"key")) for each in (fsm, _restored(STATE))
    )
    assert with_gates == without


@pytest.mark.parametrize(
    ("release", "can_restore"),
    [
        (releases.OUTDATED, False),
        (releases.THIS_BUILD, True),
        *((releases.consul_release(each), each >= "2.1") for each in ("1.22.7", "2.0.4", "2.1.0")),
    ],
)
def test_feature_gates_are_shared_only_with_servers_that_can_restore_them(
    release: releases.Release, can_restore: bool
) -> None:
    tables = _restored(HEADER, FEATURE_GATES).store.tables
    assert (run_to_completion(unshareable(tables, release)) is None) == can_restore


def _with_new_field(tree: Any) -> Iterator[Any]:
    """Yields a copy for each map in the tree, in which that map has a further key."""
    if isinstance(tree, dict):
        is_map_of_structs = tree and all(isinstance(value, dict) for value in tree.values())
        if not is_map_of_structs:
            yield tree | {b"Novel": b"deny"}
        for key, value in tree.items():
            yield from (tree | {key: changed} for changed in _with_new_field(value))
    elif isinstance(tree, list) and tree:
        yield from ([changed, *tree[1:]] for changed in _with_new_field(tree[0]))


def _variants() -> Iterator[bytes]:
    """Yields records with a new field. It leaves out keys, and the types that restrict nothing."""
    left_out = {"KVS", "INDEX", "CHUNKING_STATE", "COORDINATE_BATCH_UPDATE", "FEDERATION_STATE"}
    records = islice(chain.from_iterable(split_records([STATE])), 1, None)
    largest = {(record[0], b"CheckID" in record): record for record in sorted(records, key=len)}
    for (number, _), record in largest.items():
        if number == MessageType.CONFIG_ENTRY:
            _, kind, struct = open_request(record[1:])
            rows = _with_new_field(unpack_large(struct))
            yield from (record[:1] + snapshot_record(kind, pack(row)) for row in rows)
        elif MessageType(number).name not in left_out:
            yield from (record[:1] + pack(row) for row in _with_new_field(unpack_large(record[1:])))


def test_a_new_field_is_reported_unless_it_is_an_item_of_a_map_that_we_read() -> None:
    reported = set()
    for record in _variants():
        tables, ineffective = examine([STATE, record])
        if "Novel" in str(ineffective):
            reported.add(MessageType(record[0]).name)
        else:
            assert "'Novel'" in str([tables.nodes, tables.services, tables.ca_config]), record
    assert reported >= {"REGISTER", "CONFIG_ENTRY", "ACL_TOKEN_SET", "CONNECT_CA_CONFIG"}


_SOURCES = [{"Name": "web", "Action": "challenge"}]
_TEMPLATES = [{"TemplateName": "builtin/novel"}]


@pytest.mark.parametrize(
    "record",
    [
        _record(MessageType.CONFIG_ENTRY, Kind="service-intentions", Name="db", Sources=_SOURCES),
        _record(MessageType.ACL_POLICY_SET, ID=ID, Name="p", Rules='novel "a" { policy = "deny" }'),
        _record(
            MessageType.ACL_POLICY_SET, ID=ID, Name="p", Rules='key "a" { policy = "deny-list" }'
        ),
        _record(MessageType.ACL_ROLE_SET, ID=ID, Name="r", TemplatedPolicies=_TEMPLATES),
        _record(MessageType.ACL_BINDING_RULE_SET, ID=ID, AuthMethod="m", BindType="novel"),
    ],
    ids=["action", "rule", "level", "template", "bind type"],
)
def test_an_unknown_value_is_reported_if_a_later_version_may_have_defined_it(record: bytes) -> None:
    assert not examine([HEADER, _server("1.22.7"), record])[1]
    assert list(dict(examine([HEADER, _server("2.1.1"), record])[1])) == [UNKNOWN_VALUES]


def test_an_unknown_field_of_a_peering_is_reported() -> None:
    peering = b"\x0a\x24" + ID.encode() + b"\x12\x04east"
    record = bytes([MessageType.PEERING_WRITE]) + pack(peering + b"\xf8\x07\x01")
    assert dict(examine([HEADER, record])[1]) == {UNKNOWN: ["peering/east"]}
