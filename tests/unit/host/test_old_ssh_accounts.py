"""The SSH accounts of release 0.5.0 are read, locked and removed. No other account is touched."""

from pathlib import Path

import pytest

from proconsul.host.firewall import tables
from proconsul.host.firewall.rules import FirewallTable
from proconsul.host.ssh_accounts import ending
from proconsul.host.ssh_accounts.account import AccountRecord, OldAccount, accounts_of, all_accounts
from proconsul.util.command_errors import CommandError
from tests.support.old_ssh_accounts import EXPIRES_S, IDS, KEYS, OldHub

CARL, DORA, EMIL = map(OldAccount, IDS)


@pytest.fixture(autouse=True)
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> OldHub:
    return OldHub(tmp_path, monkeypatch)


def test_the_stored_accounts_read_the_same_before_and_after_the_lock() -> None:
    granted_s = int(CARL.open_keys_file.stat().st_mtime)
    for _ in range(2):
        assert all_accounts() == (CARL, DORA, EMIL)
        assert CARL.record() == AccountRecord("carl@example.com", "contractor", "127.0.0.1:8500")
        assert CARL.keys() == (f"{KEYS[1]}\n", EXPIRES_S, granted_s)
        assert CARL.token() == "carls-secret"
        assert (DORA.record().auth_method, DORA.token()) == ("staff", "")
        assert (keys := DORA.keys())
        assert keys.text.splitlines() == list(KEYS)
        assert EMIL.keys() is None
        ending.lock_all()


def test_the_lock_ends_logins_and_sessions_also_of_a_closed_account(hub: OldHub) -> None:
    tables.install(FirewallTable(tables.PEOPLE, "rules"))
    hub.start(10, IDS["carl"])
    hub.start(11, IDS["emil"])
    assert all(map(ending.is_usable, all_accounts()))
    ending.lock_all()
    assert hub.expired == set(IDS)
    assert not list(hub.homes.glob("*/authorized_keys"))
    assert not hub.processes()
    assert not any(map(ending.is_usable, all_accounts()))
    assert (hub.firewall.tables, tables.restore()) == ({}, [])


def test_a_session_that_has_outlasted_an_interrupted_lock_is_ended(hub: OldHub) -> None:
    ending.lock_all()
    hub.start(10, IDS["carl"])
    hub.start(11, IDS["carl"], state="Z")
    assert ending.is_usable(CARL)
    ending.lock_all()
    assert hub.processes() == {11}


def test_nobody_elses_user_or_process_is_touched(hub: OldHub) -> None:
    hub.add_user("dora", IDS["dora"], "/home/dora")  # An ordinary user now has the name.
    hub.add_user("twin", IDS["emil"], "/home/twin")
    hub.start(10, IDS["carl"], is_in_container=True)
    hub.start(11, IDS["dora"])
    hub.start(12, IDS["emil"])
    hub.start(13, 0)
    (other := hub.sshd / "50-theirs.conf").write_text("Port 22")
    ending.lock_all()
    for account in all_accounts():
        ending.remove(account)
    assert hub.processes() == {10, 11, 12, 13}
    assert (hub.expired, set(hub.users)) == ({"carl", "emil"}, {"dora", "twin"})
    assert list(hub.sshd.iterdir()) == [other]
    assert not hub.homes.exists()


def test_damaged_files_are_named_and_keep_no_account_open(hub: OldHub) -> None:
    (CARL.home / "account.json").write_text("{")
    DORA.open_keys_file.write_text(KEYS[0])
    ending.lock_all()
    assert hub.expired == set(IDS)
    with pytest.raises(CommandError, match=r"carl/account\.json is damaged"):
        CARL.record()
    with pytest.raises(CommandError, match="dora/locked_keys is damaged"):
        DORA.keys()


def test_one_failure_leaves_the_others_locked_and_the_ports_reserved(hub: OldHub) -> None:
    tables.install(FirewallTable(tables.PEOPLE, "rules"))
    CARL.locked_keys_file.mkdir()
    with pytest.raises(CommandError, match="cannot lock the SSH account carl"):
        ending.lock_all()
    assert hub.expired == {"dora", "emil"}
    assert tables.PEOPLE in hub.firewall.tables


def test_an_agent_in_a_directory_has_only_the_accounts_that_use_its_port() -> None:
    assert accounts_of(Path("own"), 8500) == accounts_of(None, 500) == (CARL, DORA, EMIL)
    assert accounts_of(Path("own"), 500) == ()
