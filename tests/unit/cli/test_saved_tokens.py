"""The token of a sign-in goes only to the agent that has issued it, and only its owner uses it."""

import os
import time
from pathlib import Path

import pytest

from proconsul.cli.acl.browser import Redirects
from proconsul.cli.command import API_FLAGS, connect
from proconsul.cli.saved_tokens import save_token, token_path
from proconsul.client import ConnectionSettings
from proconsul.config.goflags import parse
from proconsul.util.command_errors import CommandError

AGENT = ConnectionSettings("hub.example:8501", "https")
ADDRESS = "-http-addr=https://hub.example:8501"


@pytest.fixture(autouse=True)
def saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    save_token(AGENT, "secret", int(time.time()) + 60)
    return Path(token_path(AGENT))


def token_for(*flags: str, as_root: bool = True) -> str:
    return connect(parse(API_FLAGS, flags), as_root=as_root).settings.token


def test_only_the_address_of_the_sign_in_gets_the_token() -> None:
    assert token_for(ADDRESS) == "secret"
    for other in (
        "http://hub.example:8501",
        "https://hub.example:8502",
        "https://shop.example:8501",
    ):
        assert token_for(f"-http-addr={other}") == ""


def test_another_machine_with_the_same_home_does_not_use_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(["Linux", "till", "", "", ""]))
    assert token_for(ADDRESS) == ""


def test_a_given_token_wins_and_no_agent_stores_the_saved_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert token_for(ADDRESS, as_root=False) == ""
    assert token_for(ADDRESS, "-token=") == ""
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "given")
    assert token_for(ADDRESS) == "given"


def test_the_file_must_be_private_and_the_users_own(
    saved: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert [path.stat().st_mode & 0o777 for path in (saved.parent, saved)] == [0o700, 0o600]
    saved.chmod(0o640)
    assert token_for(ADDRESS) == ""
    saved.chmod(0o600)
    monkeypatch.setattr(os, "geteuid", lambda: saved.stat().st_uid + 1)
    assert token_for(ADDRESS) == ""


def test_an_expired_token_is_reported_and_forgotten(
    saved: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    save_token(AGENT, "secret", int(time.time()) - 1)
    assert token_for(ADDRESS) == ""
    assert "has expired" in capsys.readouterr().err
    assert not saved.exists()


def test_login_opens_only_web_addresses_and_takes_only_its_own_redirect() -> None:
    for hostile in ("file:///etc/passwd", "https://a/\x1b[2J", "--remote"):
        with pytest.raises(CommandError, match="not an HTTP URL"):
            Redirects(hostile)
    redirects = Redirects("https://provider.example/authorize?state=mine")
    assert not redirects.offer("/oidc/callback?state=theirs&code=1")
    assert redirects.offer("http://localhost:8550/oidc/callback?code=1&state=mine\n")
