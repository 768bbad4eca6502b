"""`migrate check`, `snapshot inspect` and a restore, with a recorded state of Consul 1.16.4."""

import io
import json
import lzma
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.cli.main import main
from proconsul.domain.errors import DomainError
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import UPSERT
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest
from proconsul.domain.peering.types import BundleWriteRequest, TrustBundle
from proconsul.migration.findings import ClusterMember, Findings
from proconsul.migration.peerings import check_peerings
from proconsul.state.fsm import Fsm
from proconsul.telemetry.metrics import Metrics
from proconsul.util import unsupported
from proconsul.wire.msgpack import pack, unpack_large
from tests.interop.replica_support import archive_of
from tests.support.kept_records import state_in
from tests.support.server_support import running, server_config
from tests.support.waiting import until


@pytest.fixture
def snapshot(tmp_path: Path) -> Path:
    history = Path(__file__).with_name("history.msgpack.xz").read_bytes()
    path = tmp_path / "peered.snap"
    index, state = unpack_large(lzma.decompress(history))[1][0]
    entry = {
        "Kind": "service-defaults",
        "Name": "function",
        "EnvoyExtensions": [{"Name": "builtin/aws/lambda"}],
    }
    record = bytes([MessageType.CONFIG_ENTRY]) + pack(pack(entry["Kind"]) + pack({"Entry": entry}))
    path.write_bytes(archive_of(index, state + record))
    return path


def test_state_and_files_are_reported(snapshot: Path, capsys: pytest.CaptureFixture[str]) -> None:
    snapshot.with_name("a.hcl").write_text('server = true\nsegment = "s"\nlicense_path = "a"')
    snapshot.with_name("b.hcl").write_text(
        'service { proxy { envoy_extensions { name = "builtin/lua" } } }'
    )
    flags = [f"-snapshot={snapshot}", f"-config-dir={snapshot.parent}", "-format=json"]
    assert main(["migrate", "check", *flags]) == 2
    report = json.loads(capsys.readouterr().out)
    missing = {row["Feature"]: row["Entries"] for row in report["MissingFeatures"]}
    assert missing[unsupported.LAMBDA] == ["service-defaults/function: EnvoyExtensions"]
    assert "An authorizer that cannot be applied denies" in str(report)
    assert [f"segment in {snapshot.with_name('a.hcl')}"] in missing.values()
    assert ("1.16.4", "tested") in {(row["Version"], row["Support"]) for row in report["Versions"]}
    assert "envoy_extensions" in str(report["Obstacles"])
    assert "east" not in str([missing, report["Obstacles"]])
    assert "virtual IPs" not in str(report["Warnings"])
    assert "license_path has no effect" in str(report["Warnings"])


def _peering_obstacles(snapshot: Path, *commands: tuple[MessageType, Any]) -> str:
    index, state = state_in(snapshot.read_bytes())
    fsm = Fsm()
    findings = Findings()
    fsm.restore([state])
    for type_, request in commands:
        assert not isinstance(fsm.apply(index + 1, encode_command(type_, request)), Exception)
    findings.check_snapshot(io.BytesIO(archive_of(index + 1, b"".join(fsm.snapshot()))))
    snapshot.with_name("a.hcl").write_text("server = true\nports { grpc_tls = -1 }")
    findings.check_configuration([str(snapshot.parent)], ["-bind=127.0.0.1"], {})
    check_peerings(findings)
    return "\n".join(findings.obstacles)


def test_all_that_would_break_a_peering_is_an_obstacle(snapshot: Path) -> None:
    assert re.fullmatch("Peers could not dial this server.*", _peering_obstacles(snapshot))

    bundle = TrustBundle("Not A Domain", "east", root_pems=["root"])
    resolver = from_map(
        {"Kind": "service-resolver", "Name": "web", "Redirect": {"Datacenter": "dc2"}}
    )
    found = _peering_obstacles(
        snapshot,
        (MessageType.PEERING_TRUST_BUNDLE_WRITE, BundleWriteRequest(bundle)),
        (
            MessageType.CONFIG_ENTRY,
            ConfigEntryRequest(UPSERT, "", resolver, protects_exports=False),
        ),
    )
    assert "We would not trust the peer east, because its trust domain is not a valid" in found
    assert "We would not import 'db-sidecar-proxy' from the peer east: its SNI" in found
    assert '"web" contains cross-datacenter resolver redirect, so we would not export it' in found


@pytest.mark.parametrize(
    ("version", "verdict"),
    [("1.20.1", "safe"), ("1.16.4+ent", "unsafe"), ("2.1.1", "safe"), ("2.2.0", "unsafe")],
)
def test_the_versions_of_other_datacenters_count(version: str, verdict: str) -> None:
    findings = Findings(
        [ClusterMember("a", "1.16.4", "server"), ClusterMember("b", version, "remote server")]
    )
    findings.check_versions()
    assert findings.verdict == verdict


def test_inspect_names_all_records(snapshot: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["snapshot", "inspect", str(snapshot)]) == 0
    table = capsys.readouterr().out
    assert {"Peering", "PeeringSecret", "ServiceVirtualIP", "SystemMetadata"} <= set(table.split())
    assert "Unknown" not in table


async def test_a_restore_needs_force(snapshot: Path) -> None:
    data = snapshot.read_bytes()

    async def body() -> AsyncIterator[bytes]:
        yield data

    server = Server(server_config("s1"), Metrics())
    async with running(server):
        await until(lambda: server.ready_for_consistent_reads)
        tables = server.store.tables
        restore = server.snapshots.snapshot
        with pytest.raises(DomainError, match=r"nothing was restored.*AWS Lambda.*-force"):
            await restore(SnapshotRequest(op=SnapshotOp.RESTORE), body())
        assert server.store.tables is tables
        await restore(SnapshotRequest(op=SnapshotOp.RESTORE, force=True), body())
        assert "east" in server.store.tables.imported


@pytest.mark.parametrize("version", ["1.8.7", "1.16.4"])
def test_a_current_consul_without_virtual_ips_gets_a_warning(version: str) -> None:
    findings = Findings([ClusterMember("a", version, "server")])
    findings.check_snapshot(io.BytesIO(archive_of(1, b"".join(Fsm().snapshot()))))
    assert ("transfer-leader" in str(findings.warnings)) == (version == "1.16.4")


def test_keys_that_a_url_could_name_differently_are_found() -> None:
    fsm = Fsm()
    findings = Findings()
    for index, key in enumerate(("a/b", "a/../b", "a "), 1):
        request = KVSRequest(op="set", dir_ent=DirEntry(key=key))
        fsm.apply(index, encode_command(MessageType.KVS, request))
    findings.check_snapshot(io.BytesIO(archive_of(3, b"".join(fsm.snapshot()))))
    assert findings.odd_keys == ["key/a ", "key/a/../b"]


def test_a_stored_service_that_we_would_not_take_anew_gets_a_warning() -> None:
    service = {"ID": "web", "Service": "web", "Kind": "connect-proxy"}
    record = bytes([MessageType.REGISTER]) + pack({"Node": "n", "Service": service})
    findings = Findings()
    findings.check_snapshot(io.BytesIO(archive_of(1, pack({"LastIndex": 1}) + record)))
    assert findings.verdict == "safe"
    assert "service/web on n could not be changed" in str(findings.warnings)
