"""Help explains by examples that work, and a wrong command line is answered in few lines."""

import io
import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.cli.groups import GROUPS
from proconsul.cli.main import COMMANDS, load_command, main
from proconsul.config.goflags import parse
from tests.support.age_keys import PUBLIC_KEY
from tests.support.ssh_keys import public_key

type Output = pytest.CaptureFixture[str]
_EXAMPLE = re.compile(r"^ +\$ ((?:.*\\\n)*.*)$", re.MULTILINE)
_RUN_OTHERS = {"lock", "exec", "watch"}
"""Commands whose arguments are a command line of their own."""

_NOT_ALONE = (
    "agent",
    "dev",
    "operator raft move",
    "operator raft recover",
    "operator raft skip-entry",
    "connect entrance",
    "connect envoy",
    "connect proxy",
    "lock",
    "watch",
    "snapshot decode",
    "snapshot inspect",
    "snapshot list",
    "snapshot restore -decrypt-with",
    "migrate check -snapshot",
    "troubleshoot ports",
    "validate",
    "setup",
    "reset",
    "services add",
    "services firewall",
    "services list",
    "services names",
    "services move",
    "services remove",
    "services restore",
    "status",
    "acl recover",
)
"""Commands that go on running, wait for the agent, need larger files or change the machine. Other tests run
them."""
FILES = {
    "operators.pub": PUBLIC_KEY,
    "carl.pub": public_key("carl"),
    **dict.fromkeys(("rules.hcl", "operators.hcl", "west.hcl"), 'operator = "read"'),
    "old-rules.hcl": 'key "" { policy = "write" }',
    "default.token": "0bc6bc46-f25e-4262-b2d9-ffbe1d96be6f",
    **dict.fromkeys(("web.hcl", "web.service.hcl"), 'kind = "service-defaults"\nname = "web"'),
    **dict.fromkeys(("acme.token", "job.jwt", "job.token"), "secret"),
    "web-keys.json": "[]",
    "web.json": '{"service": {"name": "web", "port": 80}}',
    **dict.fromkeys(("one.json", "two.json"), '{"SourceName": "a", "DestinationName": "b"}'),
    "ca.json": "{}",
    **dict.fromkeys(("license.lic", "backup.snap"), ""),
}


def helped(name: str, capsys: Output) -> str:
    assert main([*name.split(), "-h"]) == 0
    return capsys.readouterr().out


def examples(text: str) -> Iterator[list[str]]:
    """The command lines of ours in the examples, without pipes and redirections."""
    for example in _EXAMPLE.findall(text):
        lexer = shlex.shlex(example.replace("\\\n", " "), posix=True, punctuation_chars="|>")
        lexer.whitespace_split = True
        part: list[str] = []
        for word in [*lexer, "|"]:
            if word in {"|", ">"}:
                if part[:1] == ["proconsul"]:
                    yield part[1:]
                part = []
            else:
                part.append(word)


@pytest.mark.ci
@pytest.mark.parametrize("name", [*COMMANDS, *GROUPS])
def test_every_help_has_examples_and_their_options_exist(name: str, capsys: Output) -> None:
    found = list(examples(helped(name, capsys)))
    assert any(" ".join(arguments).startswith(name) for arguments in found), "no example"
    for arguments in found:
        command = max((c for c in COMMANDS if arguments[: len(c.split())] == c.split()), key=len)
        parsed = parse(load_command(command).flags, arguments[len(command.split()) :])
        if command not in _RUN_OTHERS:
            late = [word for word in parsed.args if word.startswith("-") and word != "-"]
            assert "--" in arguments or not late, (
                f"options after the arguments are not read: {late}"
            )


@pytest.mark.ci
@pytest.mark.parametrize("name", [*COMMANDS, *GROUPS])
def test_nothing_but_the_agent_is_missing_to_every_example(
    name: str, capsys: Output, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without an agent they end at the attempt to reach it, so no argument was refused before."""
    lines = list(examples(helped(name, capsys)))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CONSUL_HTTP_ADDR", "127.0.0.1:1")
    for file, text in FILES.items():
        Path(file).write_text(text, encoding="utf-8")
    if name.startswith("tls cert"):
        assert main(["tls", "ca", "create"]) == 0
    for arguments in lines:
        if " ".join(arguments).startswith(_NOT_ALONE):
            continue
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"[]")))
        status = main(arguments)
        output = capsys.readouterr()
        assert status == 0 or "connection refused" in output.err + output.out, (arguments, output)


@pytest.mark.ci
@pytest.mark.parametrize("name", COMMANDS)
def test_a_mistyped_option_shows_the_usage_in_one_line_and_the_error_last(
    name: str, capsys: Output
) -> None:
    assert main([*name.split(), "-gibberish"]) != 0
    *usage, error = capsys.readouterr().err.splitlines()
    assert usage
    assert all(line.startswith(f"Usage: proconsul {name}") for line in usage)
    assert error == "flag provided but not defined: -gibberish"


def test_the_option_that_was_probably_meant_is_named(capsys: Output) -> None:
    assert main(["kv", "put", "-aquire", "k", "v"]) == 1
    assert capsys.readouterr().err == (
        "Usage: proconsul kv put [options] KEY [DATA]\n"
        "flag provided but not defined: -aquire (did you mean -acquire?)\n"
    )


@pytest.mark.parametrize(
    "line", ["event", "exec", "join", "force-leave", "rtt", "watch", "acl policy create", "leave x"]
)
def test_missing_and_surplus_arguments_are_handled_likewise(line: str, capsys: Output) -> None:
    assert main(line.split()) == 1
    usage, error = capsys.readouterr().err.splitlines()
    assert usage.startswith(f"Usage: proconsul {line.removesuffix(' x')}")
    assert error
