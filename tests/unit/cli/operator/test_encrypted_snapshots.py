"""The commands that write and read encrypted snapshots."""

import io
import random
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pyrage
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from proconsul.cli.main import main
from proconsul.domain.kv.types import KV_SET, DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.raft.snapshot_archive import ArchiveMeta, write_archive
from proconsul.state.fsm import Fsm
from proconsul.wire.raft import Configuration
from tests.support.age_keys import DAMAGED_RSA_KEY, PRIVATE_KEY, PUBLIC_KEY
from tests.unit.cli.cli_support import Agent, fake_agent

READERS = (
    "snapshot restore {}",
    "snapshot inspect {}",
    "snapshot decode {}",
    "migrate check {} -snapshot",
)
OTHER = pyrage.x25519.Identity.generate()
CHUNK_BYTES = 1 << 16
TAG_BYTES = 16
type Output = pytest.CaptureFixture[str]


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Agent]:
    """Its snapshot fills two chunks of age, and is in the files `plain` and `sealed`."""
    fsm = Fsm()
    entry = DirEntry.of("a", random.Random(1).randbytes(CHUNK_BYTES))
    fsm.apply(1, encode_command(MessageType.KVS, KVSRequest(op=KV_SET, dir_ent=entry)))
    state = b"".join(fsm.snapshot())
    archive = io.BytesIO()
    write_archive(
        archive, ArchiveMeta("id", 1, 1, Configuration(()), 1, len(state)), io.BytesIO(state), 0
    )
    monkeypatch.chdir(tmp_path)
    recipient = pyrage.x25519.Recipient.from_str(PUBLIC_KEY)
    Path("plain").write_bytes(archive.getvalue())
    Path("sealed").write_bytes(pyrage.encrypt(archive.getvalue(), [recipient]))
    Path("key").write_text(f"# two keys\n{OTHER}\n\n{PRIVATE_KEY}\n")
    Path("other").write_text(str(OTHER))
    Path("public").write_text(f"# a colleague\n{OTHER.to_public()}\n")
    with fake_agent(monkeypatch) as agent:
        agent.responses["GET /v1/snapshot"] = (200, archive.getvalue())
        agent.responses["PUT /v1/snapshot"] = (200, b"")
        yield agent


def read(command: str, file: str, key: str = "") -> int:
    return main([*command.format(key and f"-decrypt-with={key}").split(), file])


@pytest.mark.usefixtures("agent")
def test_each_recipient_can_read_a_saved_snapshot() -> None:
    assert main(["snapshot", "save", f"-encrypt-to={PUBLIC_KEY}", "-encrypt-to=public", "new"]) == 0
    (saved,) = Path().glob("new*")
    for key in (OTHER, pyrage.x25519.Identity.from_str(PRIVATE_KEY)):
        assert pyrage.decrypt(saved.read_bytes(), [key]) == Path("plain").read_bytes()


@pytest.mark.parametrize("value", ["", "/dev/null", "missing", "key", PRIVATE_KEY, PUBLIC_KEY[:-1]])
def test_nothing_is_saved_without_a_valid_public_key(
    agent: Agent, capsys: Output, value: str
) -> None:
    assert main(["snapshot", "save", f"-encrypt-to={value}", "new"]) == 1
    assert main(["snapshot", "save", "new.age"]) == 1
    assert "SECRET" not in capsys.readouterr().err
    assert not [*agent.requests, *Path().glob("new*")]


@pytest.mark.parametrize("command", READERS)
def test_an_encrypted_snapshot_reads_like_a_plain_one_without_temporary_files(
    agent: Agent, capsys: Output, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    expected = (read(command, "plain"), capsys.readouterr(), agent.requests.copy())
    assert expected[0] != 1
    agent.requests.clear()
    with monkeypatch.context() as patch:
        patch.setattr(tempfile, "tempdir", "missing")
        assert (read(command, "sealed", "key"), capsys.readouterr(), agent.requests) == expected


@pytest.mark.parametrize("command", READERS)
def test_a_wrong_key_is_refused_and_not_quoted(agent: Agent, capsys: Output, command: str) -> None:
    for file, key, message in (
        ("sealed", "", "private key in -decrypt-with"),
        ("sealed", "other", "the key is wrong"),
        ("sealed", "public", "expected a private"),
        ("sealed", PRIVATE_KEY, "give -decrypt-with a file"),
        ("plain", "key", "not encrypted"),
    ):
        assert read(command, file, key) == 1
        out, err = capsys.readouterr()
        assert message in err
        assert (out, "SECRET" in err, agent.requests) == ("", False, [])


def test_no_byte_of_a_damaged_file_is_sent(agent: Agent, capsys: Output) -> None:
    intact = Path("sealed").read_bytes()
    last_chunk = Path("plain").stat().st_size - CHUNK_BYTES + TAG_BYTES
    for offset in (*range(0, 400, 13), -last_chunk, -1):
        flipped = bytearray(intact)
        flipped[offset] ^= 1
        for damaged in (flipped, intact[:offset], intact + intact[offset:]):
            Path("damaged").write_bytes(damaged)
            assert read(READERS[0], "damaged", "key") == 1
            assert "damaged" in capsys.readouterr().err
    assert agent.requests == []


def test_a_damaged_public_rsa_key_gets_one_message(
    agent: Agent, capfd: pytest.CaptureFixture[str]
) -> None:
    assert main(["snapshot", "save", f"-encrypt-to={DAMAGED_RSA_KEY}", "new"]) == 1
    (line,) = capfd.readouterr().err.splitlines()
    assert "key 1 is not a public" in line
    assert agent.requests == []


@pytest.mark.usefixtures("agent")
def test_a_damaged_private_rsa_key_gets_a_message(capsys: Output) -> None:
    key = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.OpenSSH,
        serialization.NoEncryption(),
    )
    # This character is a part of the length of the modulus.
    Path("damaged").write_bytes(key[:506] + b"A" + key[507:])
    assert read("snapshot inspect {}", "sealed", "damaged") == 1
    assert "the private SSH key is damaged" in capsys.readouterr().err
