"""`setup -role ssh` takes over the SSH accounts that release 0.5.0 has written, with real servers."""

import os
import re
import time
from typing import Any
from unittest import mock

import pytest

from proconsul.cli.acl import ssh_people
from proconsul.host.ssh_accounts import ending
from proconsul.host.ssh_accounts.account import all_accounts
from proconsul.net.http import json_client
from proconsul.util.command_errors import CommandError
from tests.sim.federation.layouts import one_server, starts_from
from tests.support.oidc_support import Provider
from tests.support.old_ssh_accounts import EXPIRES_S, IDS, KEYS, OldHub
from tests.support.simulation import people
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

CARL = "carl@example.com"
SETUP = "setup -role ssh -ssh-port 2200"


class Upgraded:
    """A hub whose servers know what they knew when the accounts were made."""

    def __init__(self, server: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
        self.server = server
        self.accounts = accounts = OldHub(server.directory / "system", monkeypatch)
        provider = Provider()
        monkeypatch.setattr(json_client, "fetch", provider.fetch)
        config = provider.config()
        server.put("/v1/acl/auth-method", {"Name": "staff", "Type": "oidc", "Config": config})
        self.secret = people.add(server, f"-identity contractor {CARL}")
        (accounts.homes / "carl/private/token").write_text(self.secret)
        for path in accounts.homes.glob("*/authorized_keys"):
            os.utime(path, (server.wall(), server.wall()))
        server.federation.sleep(2)

    def entrants(self) -> dict[str, Any]:
        token = (self.server.directory / "config/tokens/ssh").read_text().strip()
        return {row["Name"]: row for row in self.server.get("/v1/entrance/people", token)["People"]}


@pytest.mark.ci
@starts_from(one_server)
def test_people_keep_their_keys_identity_expiry_and_sign_in(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = Upgraded(s1 := federation["s1"], monkeypatch)
    accounts = hub.accounts
    assert "carl, dora, emil can still use sshd" in s1.as_root("status").output
    assert "repeat this with -role ssh" in s1.as_root("setup").output
    assert accounts.expired == set(IDS)
    assert "`proconsul setup -role ssh " in s1.as_root("status").output
    assert "Store the valid keys of the SSH accounts" in s1.as_root(f"{SETUP} -dry-run").output

    result = s1.as_root(SETUP)
    assert result, result.output
    assert f"ssh -N -p 2200 -L 5020:SERVICE.SITE:PORT {CARL}@ENTRANCE" in result.output
    assert "ssh -p 2200 -L 8550:localhost:8550 dora@ENTRANCE" in result.output
    assert "Not taken over: emil, whose account was closed" in result.output
    stored = {
        name: (set(row["Keys"]), row["Identity"], row["ExpiresS"], row["AuthMethod"])
        for name, row in hub.entrants().items()
    }
    assert stored == {
        CARL: ({KEYS[1]}, "contractor", EXPIRES_S, ""),
        "dora": (set(KEYS), "contractor", EXPIRES_S, "staff"),
    }
    assert not s1.http("GET", "/v1/acl/token/self", token=hub.secret)
    assert not any([accounts.users, accounts.homes.exists(), *accounts.sshd.iterdir()])

    (fingerprint,) = re.findall(r"SHA256:\S+", result.output)
    again = s1.as_root("setup").output
    assert fingerprint in again
    assert "-listen :2200" in again
    assert "accounts" not in again


@starts_from(one_server)
def test_the_keys_of_removed_people_are_not_taken(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = Upgraded(s1 := federation["s1"], monkeypatch)
    accounts = hub.accounts
    for name in CARL, "dora":  # Dora has never signed in, so no token shows her removal.
        s1.try_run(f"people remove {name}")
    people.add(s1, f"-identity contractor {CARL}")
    output = s1.as_root(SETUP).output
    assert f"Not taken over: {CARL}: this person was removed" in output
    assert "Not taken over: dora: this person was removed" in output
    assert not hub.entrants()
    assert not accounts.users


@starts_from(one_server)
def test_the_keys_of_expired_people_are_only_kept_in_a_file(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = Upgraded(s1 := federation["s1"], monkeypatch)
    accounts = hub.accounts
    people.delete_token(s1, hub.secret)
    # The date of a key is a day later than the end of her access.
    date = time.strftime("%Y%m%d%H%M", time.gmtime(s1.wall() + 23 * 3600))
    keys = accounts.homes / "dora/authorized_keys"
    keys.write_text(re.sub(r'(?<=expiry-time=")\d+', date, keys.read_text()))
    output = s1.as_root(SETUP).output
    assert f"Not taken over: {CARL}: the token has expired or was deleted" in output
    assert "Not taken over: dora: the access has expired" in output
    assert not hub.entrants()
    s1.run(f"people add -identity contractor -ssh-key {accounts.homes}/dora.pub dora")
    assert set(hub.entrants()["dora"]["Keys"]) == set(KEYS)


@starts_from(one_server)
def test_a_refusal_and_an_interruption_lose_nothing(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = Upgraded(s1 := federation["s1"], monkeypatch)
    accounts = hub.accounts
    with mock.patch.object(ssh_people, "take_over", side_effect=CommandError("upgrade dc2 first")):
        refused = s1.as_root(SETUP)
    assert not refused
    assert "dora: upgrade dc2 first" in refused.output
    with mock.patch.object(ending, "remove", side_effect=CommandError("interrupted")):
        assert not s1.as_root(SETUP)
    assert set(accounts.users) == {"carl", "dora"}
    assert not any(map(ending.is_usable, all_accounts()))

    finished = s1.as_root(SETUP)
    assert finished, finished.output
    assert f"Took {CARL} over" in finished.output
    assert hub.entrants().keys() == {CARL, "dora"}
    assert not accounts.users
