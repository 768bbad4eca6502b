"""A snapshot that does not fit into memory is refused with the cause. The tests set low limits."""

import io
import resource
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.domain.base import encode
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.messages import MessageType
from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.runtime import portable
from proconsul.server.operator import restore as restoring
from proconsul.state.snapshot import SnapshotHeader
from proconsul.wire.raft import Configuration
from tests.support.enrolment_support import Cluster, started_primary
from tests.unit.server.operator.test_restore import restore

MIB = 1 << 20
UNPACKED = "does not fit into memory: its unpacked state needs at least 25 MiB more, and 20 MiB are"
ROWS = "does not fit into memory: loading its rows needs"
READERS = ("snapshot inspect", "snapshot decode", "migrate check -snapshot")
type Output = pytest.CaptureFixture[str]
type Limit = Callable[[int], None]

cluster = pytest.fixture(started_primary, name="cluster")


@pytest.fixture
def leave_mib(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Limit:
    """Sets the memory that the kernel reports as available."""
    monkeypatch.setattr(portable, "PROC", str(tmp_path))
    monkeypatch.chdir(tmp_path)

    def leave(mib: int) -> None:
        Path("meminfo").write_text(f"MemAvailable: {mib << 10} kB\n")

    return leave


@cache
def snapshot_of(keys: int, value: bytes) -> bytes:
    rows = (encode(DirEntry.of(f"key{number}", value)) for number in range(keys))
    state = bytes([MessageType.KVS]).join((encode(SnapshotHeader()), *rows))
    archive = io.BytesIO()
    meta = ArchiveMeta("id", 1, 1, Configuration(()), 1, len(state))
    write_archive(archive, meta, io.BytesIO(state), 0)
    return archive.getvalue()


@pytest.mark.ci
async def test_a_leader_restores_exactly_the_snapshots_that_fit(
    cluster: Cluster, leave_mib: Limit
) -> None:
    server = cluster.first
    leave_mib(20)
    assert UNPACKED in await restore(server, snapshot_of(96, bytes(MIB // 4)))
    assert ROWS in await restore(server, snapshot_of(1, bytes(12 * MIB)))
    leave_mib(8)
    assert ROWS in await restore(server, snapshot_of(20_000, b""))
    assert server.store.kv.get("key0").value is None

    leave_mib(20)
    await restore(server, snapshot_of(48, bytes(MIB // 4)))
    assert server.store.kv.get("key47").value


@pytest.mark.parametrize("step", ["examine", "amend"])
async def test_a_failed_allocation_is_reported(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise MemoryError

    monkeypatch.setattr(restoring, step, fail)
    assert "does not fit into memory" in await restore(cluster.first, snapshot_of(1, b""))
    assert cluster.first.store.kv.get("key0").value is None


@pytest.mark.ci
def test_each_command_that_unpacks_a_snapshot_names_the_cause(
    leave_mib: Limit, capsys: Output, tmp_path: Path
) -> None:
    leave_mib(20)
    setup = f"setup -dir={tmp_path}/new -node=new -address=127.0.0.1 -dry-run -from-snapshot"
    for archive, cause in (
        (snapshot_of(96, bytes(MIB // 4)), UNPACKED),
        (snapshot_of(1, bytes(12 * MIB)), ROWS),
    ):
        Path("large.snap").write_bytes(archive)
        for command in (*READERS, setup):
            assert main([*command.split(), "large.snap"]) == 1
            assert cause in capsys.readouterr().err


@pytest.mark.ci
def test_an_ordinary_snapshot_can_be_inspected_even_if_it_is_larger_than_the_memory(
    leave_mib: Limit, capsys: Output
) -> None:
    leave_mib(21)
    value = b"".join(b"%-255d\n" % (number**3) for number in range(1024))
    Path("large.snap").write_bytes(snapshot_of(96, value))
    assert main(["snapshot", "inspect", "large.snap"]) == 0
    assert "24MB" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("group", "file"),
    [
        ("0::/slice/unit", "slice/memory.max"),
        ("4:memory:/unit", "memory/unit/memory.limit_in_bytes"),
    ],
)
def test_the_limits_of_a_unit_and_of_a_process_count(
    leave_mib: Limit, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, group: str, file: str
) -> None:
    leave_mib(100)
    monkeypatch.setattr(portable, "CGROUPS", str(tmp_path))
    for name, text in {
        "self/status": "Name:\tproconsul\nRssAnon:\t10240 kB\nVmSize:\t30720 kB\n",
        "self/cgroup": f"1:cpu:/\n{group}\n",
        "slice/unit/memory.max": "max\n",
        file: f"{60 * MIB}\n",
    }.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    assert portable.available_memory_bytes() == 50 * MIB
    monkeypatch.setattr(resource, "getrlimit", lambda _: (70 * MIB, 70 * MIB))
    assert portable.available_memory_bytes() == 40 * MIB
