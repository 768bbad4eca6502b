"""Our files state their version, and one that cannot be read is never overwritten."""

import errno
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from proconsul.cluster import membership_file, tls_files
from proconsul.cluster.copies import files as copies
from proconsul.config.last_good import record as last_good
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.operator.copies import AgentAddress
from proconsul.enrolment.declarations import missing_file
from proconsul.enrolment.token_recovery import token_file
from proconsul.federation.status.history import recorder
from proconsul.federation.status.history.files import HistoryFile
from proconsul.host.stamp import Stamp, without_stamp
from proconsul.runtime import regular_file
from proconsul.runtime.file_format import UNREADABLE

NEWER = b'{"FormatVersion": 99}'
FAULTS = [NEWER, b"", b'{"Changes": [\xff', b"7", b'{"Other":' + b"[" * 100_000]
FAULT_NAMES = ["newer", "empty", "torn", "no object", "deep"]
FIRST = Revocation(Revoked.KEY, "first", reason="long" * 200)
SECOND = Revocation(Revoked.KEY, "second")


def enrol(data: Path) -> object:
    return tls_files.create_first(data, AgentName("dc1", "s1", True, ("192.0.2.1",)))


WRITERS: dict[str, Callable[[Path], object]] = {
    membership_file.NAME: lambda data: membership_file.write(data, Membership.of(FIRST)),
    tls_files.LISTING_FILE: enrol,
    tls_files.FIRST_CA_FILE: enrol,
    token_file.FILE: lambda data: token_file.write(data, token_file.OwnTokens({"agent": "a"})),
    last_good.FILE: lambda data: last_good.write(data, last_good.LastGood({}, {})),
    copies.LAST_RUN_FILE: lambda data: copies.save(
        data, copies.LastRun("secret", "s1", "id", AgentAddress("192.0.2.1", 8301))
    ),
}


def put(path: Path, content: bytes) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


def kept(path: Path) -> list[bytes]:
    return [found.read_bytes() for found in sorted(path.parent.glob(f"{path.name}{UNREADABLE}*"))]


@pytest.mark.parametrize("name", WRITERS)
def test_each_unreadable_file_is_kept_and_a_readable_one_is_replaced(
    tmp_path: Path, name: str
) -> None:
    path = tmp_path / name
    for content in FAULTS:
        put(path, content)
        WRITERS[name](tmp_path)
    WRITERS[name](tmp_path)
    assert kept(path) == FAULTS
    assert json.loads(path.read_bytes())["FormatVersion"] == 1


def test_an_unreadable_file_is_kept_instead_of_deleted(tmp_path: Path) -> None:
    paths = [put(tmp_path / name, NEWER) for name in (missing_file.FILE, tls_files.LISTING_FILE)]
    missing_file.reset(tmp_path, ())
    tls_files.write_listing(tmp_path, None)
    assert [(path.exists(), kept(path)) for path in paths] == [(False, [NEWER])] * 2


def test_reading_alone_renames_nothing(tmp_path: Path) -> None:
    paths = {put(tmp_path / name, NEWER) for name in (membership_file.NAME, token_file.FILE)}
    assert membership_file.read(tmp_path) == Membership()
    assert token_file.read(tmp_path) == token_file.OwnTokens()
    assert set(tmp_path.iterdir()) == paths


def test_a_lack_of_descriptors_renames_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_path: Path) -> bytes:
        raise OSError(errno.EMFILE, "Too many open files")

    WRITERS[token_file.FILE](tmp_path)
    monkeypatch.setattr(regular_file, "read", fail)
    with pytest.raises(OSError, match="Too many"):
        WRITERS[token_file.FILE](tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == [token_file.FILE]


@pytest.mark.parametrize("is_loaded", [True, False])
@pytest.mark.parametrize(
    "content", [*FAULTS, b'{"Changes": [{}]}'], ids=[*FAULT_NAMES, "not converted"]
)
async def test_an_unreadable_history_is_kept(
    tmp_path: Path, content: bytes, is_loaded: bool
) -> None:
    path = put(tmp_path / "history" / recorder.FILE, content)
    file = HistoryFile(tmp_path, recorder.FILE, recorder.Saved)
    if is_loaded:
        assert await file.load() is None
    file.is_outdated = True
    await file.save(recorder.Saved({"dc2": 5.0}))
    assert kept(path) == [content]
    assert json.loads(path.read_bytes()) == {"FormatVersion": 1, "LastSeen": {"dc2": 5.0}}


@pytest.mark.parametrize(
    ("line", "is_kept"),
    [(b"", False), (b'{"torn', False), (b"damaged\n", True), (NEWER + b"\n", True)],
)
def test_a_journal_is_kept_only_if_a_whole_line_is_unreadable(
    tmp_path: Path, line: bytes, is_kept: bool
) -> None:
    writer = membership_file.Writer(tmp_path)
    writer.save(Membership.of(FIRST))
    writer.save(Membership.of(FIRST, SECOND))
    journal = tmp_path / membership_file.JOURNAL
    assert json.loads(journal.read_bytes())["FormatVersion"] == 1
    content = journal.read_bytes() + line
    journal.write_bytes(content)
    assert membership_file.read(tmp_path) == Membership.of(FIRST, SECOND)
    membership_file.write(tmp_path, Membership.of(FIRST, SECOND))
    assert not journal.exists()
    assert kept(journal) == [content] * is_kept


def test_the_journal_of_an_unreadable_record_is_kept_with_it(tmp_path: Path) -> None:
    put(tmp_path / membership_file.NAME, NEWER)
    journal = put(tmp_path / membership_file.JOURNAL, b"{}\n")
    membership_file.write(tmp_path, Membership.of(FIRST))
    assert kept(journal) == [b"{}\n"]


def test_the_settings_of_setup_are_read_with_or_without_a_version_but_not_with_a_newer_one(
    tmp_path: Path,
) -> None:
    stamp = Stamp("dc1", "s1", ("server",), "192.0.2.1", "", (), "first")
    first, version = stamp.lines.splitlines()
    assert version == "# FormatVersion 1"
    for lines in first, stamp.lines, f"\ufeff{first} \r\n{version}\r":
        path = put(tmp_path / "agent.hcl", f"{lines}\nserver = true\n".encode())
        assert Stamp.read(tmp_path) == stamp
        assert without_stamp(path.read_text()) == "server = true\n"
    path.write_text(f"{first}\n# FormatVersion 2\n")
    with pytest.raises(OSError, match=r"Upgrade proconsul.*format 2"):
        Stamp.read(tmp_path)
