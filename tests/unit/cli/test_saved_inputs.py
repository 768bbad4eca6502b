"""What single commands do with unusual files. `test_saved_files.py` has the rules that all share."""

import io
import json
import os
import pty
import sys
import termios
import textwrap
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.app.auto_reload import file_versions
from proconsul.cli.main import main
from proconsul.cli.setup import invitation
from proconsul.config.load import load_config
from proconsul.config.sources import read_paths
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.errors import DomainError
from proconsul.domain.golang.parse import GoDecodeError
from proconsul.interfaces.http.acl.bodies import read_policy
from tests.unit.cli.cli_support import Agent, fake_agent

type Output = pytest.CaptureFixture[str]
INVITATION = InvitationLine("s" * 43, (b"p" * 32,), "dc2", "consul", ("server",), "dc1", (), ())
LINES = textwrap.wrap(INVITATION.encode(), 60, break_on_hyphens=False)


@pytest.fixture
def agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    monkeypatch.chdir(tmp_path)
    with fake_agent(monkeypatch) as running:
        yield running


def _run(line: str, text: str) -> int:
    Path("file.hcl").write_text(text, encoding="utf-8")
    return main(line.split())


def test_the_agent_gets_its_token_without_the_final_newline(agent: Agent) -> None:
    assert _run("acl set-agent-token default @file.hcl", "s3cret\n") == 0
    assert json.loads(agent.requests[0][2]) == {"Token": "s3cret"}


@pytest.mark.parametrize(
    ("line", "text", "status", "message"),
    [
        ("acl set-agent-token default @file.hcl", "\n", 1, "has no token"),
        ("acl set-agent-token default @file.hcl", "SecretID: a\nLocal: false\n", 1, "several lines"),
        ("acl bootstrap file.hcl", "", 1, "has no secret"),
        ("acl translate-rules @file.hcl", "", 0, "no rules"),
        ("acl role create -name r -templated-policy-file file.hcl", "TemplatedPolicy {}", 1, "only blocks"),
        ("services register file.hcl", "# later\n", 0, "no service is defined"),
        ("services deregister file.hcl", "", 0, "no service is defined"),
        ("kv import @file.hcl", "[]", 0, "no keys"),
        ("intention create -file", "", 1, "at least one file"),
        ("intention create -file file.hcl", '{"SourceName": "a", "SourceName": "b"}', 1, "twice"),
    ],
)  # fmt: skip
def test_a_command_says_why_it_has_done_nothing(
    agent: Agent, capsys: Output, line: str, text: str, status: int, message: str
) -> None:
    assert _run(line, text) == status
    assert message in capsys.readouterr().err
    assert not agent.requests


def test_the_output_of_the_http_api_is_imported(agent: Agent) -> None:
    rows = [
        {"LockIndex": 0, "Key": "web/", "Flags": 0, "Value": None, "ModifyIndex": 3},
        {"LockIndex": 0, "Key": "web/a", "Flags": 7, "Value": "/wA=", "ModifyIndex": 4},
    ]
    assert _run("kv import @file.hcl", json.dumps(rows)) == 0
    writes = [(target, body) for _, target, body, _ in agent.requests]
    assert writes == [("/v1/kv/web/", b""), ("/v1/kv/web/a?flags=7", b"\xff\0")]


@pytest.mark.parametrize(
    "last",
    [
        {"key": "b", "value": "!"},
        {"value": ""},
        {"key": ""},
        {"key": "/b"},
        {"key": "b", "flags": -1},
    ],
)
def test_an_import_with_a_bad_last_entry_writes_nothing(agent: Agent, last: object) -> None:
    assert _run("kv import @file.hcl", json.dumps([{"key": "a"}, last])) == 1
    assert not agent.requests


def test_an_import_asks_the_agent_about_doubtful_keys_before_it_writes(agent: Agent) -> None:
    agent.responses["/v1/kv/b%20"] = (400, "invalid key name")
    assert _run("kv import @file.hcl", json.dumps([{"key": "a"}, {"key": "b "}])) == 1
    assert [target for _, target, *_ in agent.requests] == [f"/v1/kv/b%20?cas={2**64 - 1}"]


@pytest.mark.usefixtures("agent")
def test_a_name_is_printed_in_an_ascii_locale(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(printed, "ascii", "surrogateescape"))
    assert _run("kv import @file.hcl", '[{"key": "Zoë"}]') == 0
    assert printed.getvalue().decode() == "Imported: Zoë\n"


def test_a_value_keeps_its_bytes(agent: Agent) -> None:
    Path("value").write_bytes(data := "Zoë\r\n".encode("utf-16"))
    assert main(["kv", "put", "a", "@value"]) == 0
    assert agent.requests[0][2] == data


@pytest.mark.parametrize("name", [b"b\xfcro/", rb"b\udcfcro/"])
def test_a_policy_that_is_not_unicode_is_refused_by_http(name: bytes) -> None:
    with pytest.raises(GoDecodeError, match="as UTF-8"):
        read_policy(rb'{"Rules": "key_prefix \"%s\" { policy = \"deny\" }"}' % name)


def test_a_directory_skips_what_it_always_did_and_the_files_of_editors(tmp_path: Path) -> None:
    (tmp_path / ".#agent.json").symlink_to("zoe@shop.1234")
    (tmp_path / "._agent.json").write_bytes(b"\0\5\26\7\xff")
    (tmp_path / "OLD.HCL").write_text("{")
    (tmp_path / "notes.txt").write_bytes(b"Zo\xeb")
    (tmp_path / ".hidden.hcl").write_bytes(b'# made on web\r at 3\0\ndatacenter = "dc7"\n')
    (tmp_path / "agent.json").write_text('{"node_name": "a", "node_name": "b"}')
    warnings: list[str] = []
    sources = read_paths([str(tmp_path)], "", warnings)
    assert [source.tree for source in sources] == [{"datacenter": "dc7"}, {"node_name": "b"}]
    for name in (".#agent.json", "._agent.json", "OLD.HCL", "notes.txt", '"node_name" twice'):
        assert any(name in warning for warning in warnings)


def test_an_editors_lock_hides_no_file_from_the_automatic_reload(tmp_path: Path) -> None:
    names = {f"{number}.hcl" for number in range(20)}
    for name in names:
        (tmp_path / f".#{name}").symlink_to("zoe@shop.1234")
        (tmp_path / name).touch()
    config = load_config(["-dev", f"-config-dir={tmp_path}"], to_run_here=False).config
    assert {path.name for path in file_versions(config)} == names


@pytest.fixture
def keyboard(monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Yields the other end of a terminal that is standard input."""
    ours, theirs = pty.openpty()
    with open(theirs, encoding="utf-8") as terminal:
        monkeypatch.setattr(sys, "stdin", terminal)
        yield ours
    os.close(ours)


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\n> ", "=\n", "\u00a0\n"])
def test_a_wrapped_invitation_can_be_pasted(keyboard: int, line_end: str) -> None:
    before = termios.tcgetattr(sys.stdin)
    os.write(keyboard, f"{line_end.join(LINES)}\n".encode())
    assert invitation.read_invitation("-") == INVITATION
    assert termios.tcgetattr(sys.stdin) == before


def test_a_part_of_an_invitation_is_refused(keyboard: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(invitation, "PAUSE_S", 0.01)
    os.write(keyboard, f"{LINES[0]}\n".encode())
    with pytest.raises(DomainError, match="damaged or incomplete"):
        invitation.read_invitation("-")


@pytest.mark.parametrize(
    "mistake", ["x\x7f", "ü\b", f"\x15{LINES[0]}"], ids=["DEL", "BS", "Ctrl-U"]
)
def test_a_mistake_at_the_prompt_can_be_erased(
    keyboard: int, mistake: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    typed = f"{LINES[0]}{mistake}{''.join(LINES[1:])}\n"
    prompt = Mock(**{"flush.side_effect": lambda: os.write(keyboard, typed.encode())})
    monkeypatch.setattr(sys, "stderr", prompt)
    assert invitation.read_invitation("-") == INVITATION


@pytest.mark.parametrize(
    ("name", "text"),
    [("a.hcl", r'node_meta { a = "x\ud800" }'), ("a.json", r'{"node_meta": {"a": "x\ud800"}}')],
)
def test_half_a_character_does_not_stop_an_agent(name: str, text: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(text, encoding="ascii")
    warnings: list[str] = []
    (source,) = read_paths([str(tmp_path)], "", warnings)
    assert source.tree["node_meta"] == {"a": "x\ufffd"}
    assert "not valid Unicode" in warnings[0]
