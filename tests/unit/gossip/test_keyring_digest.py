"""When the key in `encrypt` counts as newer than the file of gossip keys, and what the agent says then."""

from itertools import product
from pathlib import Path

import pytest

from proconsul.gossip import keyring_file
from tests.unit.gossip.test_keyring_file import text

IN_FILE = b"1" * 16
REMOVED = b"2" * 16
CORRECTED = b"3" * 16


def test_a_key_that_the_file_lacks_gets_a_warning_unless_servers_have_replaced_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "k"
    keyring_file.save(path, [IN_FILE], encrypt=REMOVED)
    for key, is_managed in product((None, IN_FILE, REMOVED, CORRECTED), (False, True)):
        caplog.clear()
        assert keyring_file.load(path, key, "LAN", is_managed=is_managed).keys == [IN_FILE]
        assert ("encrypt is tried" in caplog.text) == (key == CORRECTED)
        assert ("start it again" in caplog.text) == (key == REMOVED and not is_managed)


def test_no_key_is_newer_while_gossip_is_not_encrypted(tmp_path: Path) -> None:
    assert keyring_file.newer_key(tmp_path / "k", CORRECTED, None) is None


def test_a_corrected_key_stays_newer_after_a_member_has_accepted_the_old_ones(
    tmp_path: Path,
) -> None:
    path = tmp_path / "k"
    keyring_file.save(path, [IN_FILE], encrypt=REMOVED)
    keyring_file.keep(path, [IN_FILE], encrypt=CORRECTED)
    ring = keyring_file.load(path, None, "LAN")
    assert keyring_file.newer_key(path, CORRECTED, ring) == CORRECTED


@pytest.mark.parametrize(("accepted", "encrypt"), [(IN_FILE, None), (CORRECTED, CORRECTED)])
def test_a_file_of_consul_gets_a_digest_only_with_encrypt_and_for_its_own_keys(
    tmp_path: Path, accepted: bytes, encrypt: bytes | None
) -> None:
    """A digest of another key would make the removed key look like a correction."""
    path = tmp_path / "k"
    path.write_text(text(IN_FILE))
    keyring_file.keep(path, [accepted], encrypt)
    assert keyring_file.newer_key(path, REMOVED, keyring_file.load(path, None, "LAN")) is None


def test_a_file_of_the_largest_size_is_read() -> None:
    content = text(IN_FILE).ljust(keyring_file.FILE_BYTES_MAX)
    assert keyring_file.decode(content.encode()).keys == [IN_FILE]
