"""Our own commands give JSON in one way, and the help lists each by its task."""

import inspect
import json
import re
import sys
from collections.abc import Callable, Iterator
from types import CodeType
from urllib.parse import parse_qsl

import pytest

from proconsul.cli.command import JSON_FLAG, command, out, out_result
from proconsul.cli.groups import GROUPS
from proconsul.cli.main import COMMANDS, load_command, main
from proconsul.cli.setup import this_machine  # noqa: F401 - `setup` imports it only when it runs
from proconsul.cli.tasks import TASKS, task_of
from proconsul.config.goflags import Parsed, strings_flag
from tests.unit.cli.cli_support import Agent, fake_agent

type Output = pytest.CaptureFixture[str]
CONSULS = re.compile(
    r"acl (auth-method|binding-rule|policy|role|templated-policy|token) .*"
    r"|acl (bootstrap|set-agent-token|translate-rules)|catalog (datacenters|nodes|services)"
    r"|config (delete|list|read|write)|connect (ca .*|envoy|expose|proxy|redirect-traffic)"
    r"|intention (check|create|delete|get|list|match)|kv (delete|export|get|import|put)"
    r"|operator (autopilot .*|raft (list-peers|remove-peer|transfer-leader)|usage instances)"
    r"|peering (delete|establish|exported-services|generate-token|list|read)"
    r"|services (deregister|export|exported-services|imported-services|register)"
    r"|snapshot (decode|inspect|restore|save)|tls (ca|cert) create|troubleshoot (ports|proxy|upstreams)"
    r"|agent|debug|event|exec|force-leave|info|join|keygen|keyring|leave|lock|login|logout|maint|members"
    r"|monitor|reload|rtt|validate|version|watch"
)
"""The commands that Consul has. They keep its flags and its output."""
STREAMS = {"connect dial", "connect entrance"}
"""Our commands whose standard output carries an application's bytes, or a server's log."""
OWN = [name for name in COMMANDS if not CONSULS.fullmatch(name) and name not in STREAMS]


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        yield from _names_in(constant) if isinstance(constant, CodeType) else ()


def _reaches_out_result(function: Callable[..., object], seen: set[object]) -> bool:
    """Follows the functions of `cli` that a function names, directly or as a module's attribute."""
    seen.add(function)
    names = set(_names_in(function.__code__))
    package = sys.modules[function.__module__.rpartition(".")[0]]
    named = [function.__globals__.get(name) or getattr(package, name, None) for name in names]
    named += [
        getattr(module, name, None) for module in filter(inspect.ismodule, named) for name in names
    ]
    return out_result in named or any(
        _reaches_out_result(other, seen)
        for other in filter(inspect.isfunction, named)
        if other not in seen and other.__module__.startswith("proconsul.cli")
    )


@pytest.mark.ci
@pytest.mark.parametrize("name", OWN)
def test_every_command_of_our_own_gives_json_in_the_same_way(name: str, capsys: Output) -> None:
    found = load_command(name)
    assert [flag for flag in found.flags if flag.name in {"format", "json"}] == [JSON_FLAG]
    assert _reaches_out_result(found.run, set()), "it never calls out_result"
    assert main([*name.split(), "-format", "yaml"]) == found.failed
    output = capsys.readouterr()
    assert output.err.endswith('Unknown format "yaml": use pretty or json\n')
    assert not output.out


@pytest.mark.ci
def test_the_commands_of_consul_do_not_get_our_flag() -> None:
    theirs = [name for name in COMMANDS if CONSULS.fullmatch(name)]
    assert [name for name in theirs if JSON_FLAG in load_command(name).flags] == []
    assert not _reaches_out_result(load_command("kv get").run, set())


@command(JSON_FLAG, strings_flag("tag", "A tag."))
def _sample(parsed: Parsed) -> None:
    out("working")
    out_result(parsed, [parsed.args, parsed["tag"]], "done")


@pytest.mark.parametrize("option", ["-format json", "-format=json", "--format json"])
def test_standard_output_has_only_the_document_wherever_the_option_is(
    option: str, capsys: Output
) -> None:
    for line in (f"{option} -tag a x -tag b -- -y", f"-tag a x -tag b {option} -- -y"):
        assert _sample.execute(line.split()) == 0
        output = capsys.readouterr()
        assert json.loads(output.out) == [["x", "-y"], ["a", "b"]]
        assert output.err == "working\n"
    assert _sample.execute([]) == 0
    assert capsys.readouterr() == ("working\ndone\n", "")


def test_the_help_begins_with_the_everyday_commands_and_omits_none(capsys: Output) -> None:
    listed = [name for names in TASKS.values() for name in names]
    assert len(listed) == len(set(listed))
    assert set(listed) <= {*COMMANDS, *GROUPS}
    assert {name.split()[0] for name in COMMANDS} - set(listed) == set(), "add it to TASKS"
    assert task_of("federation remove") != task_of("federation status") == next(iter(TASKS))
    assert main(["-help"]) == 0
    assert "\n\nEvery day:\n    status  " in capsys.readouterr().out
    for name in (*COMMANDS, *GROUPS):
        group, _, word = name.rpartition(" ")
        assert main([*group.split(), "-help"]) == 0
        assert re.search(rf"(?m)^    {word}  ", capsys.readouterr().out), name


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    with fake_agent(monkeypatch) as fake:
        fake.responses["/v1/operator/federation/relays"] = (200, {"Relays": ["dc1"]})
        yield fake


@pytest.mark.parametrize(
    ("flag", "field"),
    [("spoke", "Spokes"), ("outbound-only", "OutboundOnly"), ("often-offline", "OftenOffline")],
)
def test_a_flag_of_a_site_changes_only_its_own_property(
    flag: str, field: str, agent: Agent
) -> None:
    for value, verb in {"true": "Add", "false": "Remove"}.items():
        assert main(["federation", "site", f"-{flag}={value}", "dc2"]) == 0
        body = json.loads(agent.requests.pop()[2])
        assert {key: names for key, names in body.items() if names} == {verb + field: ["dc2"]}
        assert "Relays" not in body


@pytest.mark.parametrize(
    ("ends", "query"),
    [
        ("dc:dc1 dc:dc2", {"from": "dc1", "to": "dc2"}),
        ("server:s1@dc2 dc:dc1", {"from": "server:s1@dc2", "to": "dc1"}),
        ("web service:api@dc2", {"from": "service:web", "to": "service:api@dc2"}),
        ("dc:shop7/till dc:1234", {"from": "service:till@shop7", "to": "1234"}),
    ],
)
def test_a_place_as_an_end_selects_the_test_of_a_path(
    ends: str, query: dict[str, str], agent: Agent
) -> None:
    agent.responses["/v1/internal/federation/test"] = (403, "denied")
    main(["mesh", "why", *ends.split()])
    path, _, sent = agent.requests[0][1].partition("?")
    assert (path, dict(parse_qsl(sent))) == ("/v1/internal/federation/test", query)


def test_an_upstream_with_a_port_is_no_place(agent: Agent) -> None:
    agent.responses["/v1/internal/mesh/why"] = (403, "denied")
    main(["mesh", "why", "web", "server:8080"])
    assert agent.requests[0][1].startswith("/v1/internal/mesh/why?")
