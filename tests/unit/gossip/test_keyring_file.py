"""The file of gossip keys: made, read, replaced, refused."""

import json
from base64 import b64encode
from pathlib import Path

import pytest

from proconsul.gossip import keyring_file
from proconsul.util.errors import ConfigError

ONE = b"1" * 16
TWO = b"2" * 32


def text(*keys: bytes) -> str:
    return json.dumps([b64encode(key).decode() for key in keys])


def test_keys_that_proved_right_are_kept_for_the_next_start(tmp_path: Path) -> None:
    path = tmp_path / "serf/local.keyring"
    made = keyring_file.load(path, ONE, "LAN")
    assert made is not None
    assert made.keys == [ONE]
    assert not path.exists(), "a mistyped key would win over the corrected one"
    keyring_file.keep(path, made.keys)
    keyring_file.keep(path, [TWO])
    assert path.read_text() == json.dumps(json.loads(text(ONE)), indent=2)
    assert path.stat().st_mode & 0o777 == 0o600
    keyring_file.save(path, [TWO, ONE])
    assert [p.name for p in path.parent.iterdir()] == ["local.keyring"], "nothing temporary stays"
    again = keyring_file.load(path, None, "LAN")
    assert again is not None
    assert again.keys == [TWO, ONE]
    # What serf itself writes
    assert path.read_text() == json.dumps(json.loads(text(TWO, ONE)), indent=2)


def test_the_file_wins_over_the_configured_key(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "k"
    path.write_text(text(TWO))
    found = keyring_file.load(path, ONE, "WAN")
    assert found is not None
    assert found.primary == TWO
    assert "keyring doesn't include key provided with -encrypt" in caplog.text
    assert b64encode(ONE).decode() not in caplog.text


def test_encrypt_is_newer_than_the_file_only_if_it_was_changed_since(tmp_path: Path) -> None:
    """Most configurations keep the key of before the last rotation, which may be known to others."""
    path = tmp_path / "k"
    keyring_file.save(path, [TWO], encrypt=ONE)
    ring = keyring_file.load(path, ONE, "LAN")
    assert keyring_file.newer_key(path, ONE, ring) is None
    assert keyring_file.newer_key(path, TWO, ring) is None
    assert keyring_file.newer_key(path, b"3" * 16, ring) == b"3" * 16


def test_encrypt_counts_as_old_beside_a_file_of_consuls_until_it_is_changed(tmp_path: Path) -> None:
    """Anyone with a key that was rotated away could otherwise answer a join and bring the key back."""
    path = tmp_path / "k"
    path.write_text(text(TWO))
    ring = keyring_file.load(path, ONE, "LAN")
    assert ring is not None
    assert keyring_file.newer_key(path, ONE, ring) is None
    keyring_file.keep(path, ring.keys, encrypt=ONE)  # a member has understood the file's keys
    assert path.read_text() == text(TWO)
    assert keyring_file.newer_key(path, ONE, ring) is None
    assert keyring_file.newer_key(path, b"3" * 16, ring) == b"3" * 16


@pytest.mark.parametrize("blocked", ["k.new", "k.encrypt.new"])
def test_an_interrupted_save_does_not_lose_a_corrected_encrypt(
    tmp_path: Path, blocked: str
) -> None:
    path = tmp_path / "k"
    keyring_file.save(path, [ONE], encrypt=ONE)
    (tmp_path / blocked).mkdir()
    with pytest.raises(keyring_file.KeyringFileError):
        keyring_file.save(path, [TWO], encrypt=TWO)
    ring = keyring_file.load(path, TWO, "LAN")
    assert ring is not None
    assert TWO in (ring.primary, keyring_file.newer_key(path, TWO, ring))


@pytest.mark.parametrize("blocked", ["k.new", "k.encrypt.new"])
def test_an_interrupted_save_does_not_bring_a_removed_key_back(
    tmp_path: Path, blocked: str
) -> None:
    path = tmp_path / "k"
    keyring_file.save(path, [ONE, TWO], encrypt=ONE)
    (tmp_path / blocked).mkdir()
    with pytest.raises(keyring_file.KeyringFileError):
        keyring_file.save(path, [ONE], encrypt=TWO)
    assert keyring_file.newer_key(path, TWO, keyring_file.load(path, TWO, "LAN")) is None


def test_without_key_and_file_gossip_is_plain(tmp_path: Path) -> None:
    assert keyring_file.load(tmp_path / "k", None, "LAN") is None
    assert not (tmp_path / "k").exists()


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("", "not JSON"),
        ("{}", "not a JSON list of keys"),
        ("[1]", "not a JSON list of keys"),
        ("[]", "no keys present in keyring"),
        ('["!"]', "illegal base64 data"),
        ('["aGk="]', "key size must be 16, 24 or 32 bytes"),
        ("[" * 70_000, "more than"),
    ],
)
def test_a_bad_file_is_refused_by_name(tmp_path: Path, content: str, reason: str) -> None:
    path = tmp_path / "bad.keyring"
    path.write_text(content)
    with pytest.raises(ConfigError, match=reason) as caught:
        keyring_file.load(path, ONE, "LAN")
    assert str(path) in str(caught.value)


def test_a_file_that_cannot_be_written_is_reported(tmp_path: Path) -> None:
    (tmp_path / "serf").write_text("a file, not a directory")
    with pytest.raises(keyring_file.KeyringFileError, match="Failed to write keyring file"):
        keyring_file.save(tmp_path / "serf/local.keyring", [ONE])


def test_a_failed_write_leaves_the_old_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "k"
    keyring_file.save(path, [ONE])

    def full(_handle: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(keyring_file.os, "fsync", full)
    with pytest.raises(keyring_file.KeyringFileError, match="No space left"):
        keyring_file.save(path, [TWO])
    assert keyring_file.decode(path.read_bytes()).keys == [ONE]


def test_a_ring_holds_64_keys() -> None:
    keys = [bytes([number]) * 16 for number in range(65)]
    assert len(keyring_file.decode(text(*keys[:64]).encode()).keys) == 64
    with pytest.raises(ConfigError, match="more than 64 keys"):
        keyring_file.decode(text(*keys).encode())
