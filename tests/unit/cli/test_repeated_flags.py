"""A flag of ours refuses a second value, and one that Consul has keeps the last."""

import pytest

from proconsul.cli.command import command
from proconsul.cli.main import load_command, main
from proconsul.config.consul_flags import BY_COMMAND
from proconsul.config.goflags import FlagError, Parsed, bool_flag, string_flag, strings_flag
from proconsul.config.load import load_config
from tests.unit.cli.cli_support import fake_agent
from tests.unit.cli.test_one_spelling import CONSULS


@pytest.mark.parametrize(
    ("line", "flag"),
    [
        ("services add -external 127.0.0.1:1 bank -external 127.0.0.1:2 -dir missing", "external"),
        ("people add -role read -role=admin karl", "role"),
        ("federation site -spoke=true -spoke=false dc2", "spoke"),
        ("snapshot restore -access keep -access restore backup.snap", "access"),
    ],
)
def test_two_values_for_a_flag_of_ours_are_an_error(
    line: str, flag: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with fake_agent(monkeypatch) as agent:
        assert main(line.split()) == 1
    assert f"-{flag} takes one value, but was given two" in capsys.readouterr().err
    assert agent.requests == []


def test_a_new_flag_is_strict_even_in_a_command_of_consul() -> None:
    @command(string_flag("new", "New."), bool_flag("yes", "Yes."), strings_flag("tag", "Tags."))
    def sample(parsed: Parsed) -> int:
        return len(parsed["tag"])

    assert sample.execute(["-new=a", "-new=a", "-yes", "-yes", "-tag=a", "-tag=b"], "kv put") == 2
    with pytest.raises(
        FlagError, match=r"^-new takes one value, but was given two: leave one out$"
    ):
        sample.execute(["-new=a", "-new=b"], "kv put")


def test_the_last_value_of_a_flag_of_consul_wins(monkeypatch: pytest.MonkeyPatch) -> None:
    with fake_agent(monkeypatch) as agent:
        agent.responses["/v1/kv/a"] = (200, "true")
        assert (
            main(["kv", "put", "-token=old", "-flags=1", "-token=new", "-flags=2", "a", "b"]) == 0
        )
        main(["people", "list", "-token=old", "-token=new"])
    assert agent.requests[0] == ("PUT", "/v1/kv/a?flags=2", b"b", "new")
    assert agent.requests[1][3] == "new"
    assert load_config(["-dev", "-node=a", "-node=b"]).config.node_name == "b"


@pytest.mark.ci
def test_only_commands_of_consul_are_listed_and_they_have_those_flags() -> None:
    for name, flags in BY_COMMAND.items():
        assert CONSULS.fullmatch(name)
        single = {flag.name for flag in load_command(name).flags if not flag.many}
        assert set(flags.split()) <= single, name
