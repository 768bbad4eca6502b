"""Commands against a tiny HTTP server: requests, output, status, and what gets imported."""

import os
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import grimp
import pytest

import proconsul
from proconsul.cli.command import columnize
from proconsul.cli.groups import GROUPS
from proconsul.cli.main import COMMANDS, main
from proconsul.cli.short_commands import is_short
from proconsul.domain.mesh.config_entries.entry_types import ENTRY_TYPES
from tests.unit.cli.cli_support import Agent, fake_agent


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    with fake_agent(monkeypatch) as first:
        yield first


type Output = pytest.CaptureFixture[str]


def test_members(agent: Agent, capsys: Output) -> None:
    tags = {"role": "consul", "dc": "dc1", "build": "1.8.7:abc", "vsn": "2", "segment": ""}
    member = {"Name": "s1", "Addr": "10.0.0.1", "Port": 8301, "Status": 1, "Tags": tags}
    agent.responses["/v1/agent/members"] = (200, [member])
    assert main(["members", "-wan", "-token=t"]) == 0
    assert capsys.readouterr().out == (
        "Node  Address        Status  Type    Build  Protocol  DC   Partition  Segment\n"
        "s1    10.0.0.1:8301  alive   server  1.8.7  2         dc1  default    <all>\n"
    )
    assert agent.requests == [("GET", "/v1/agent/members?segment=_all&wan=true", b"", "t")]
    assert main(["members", "-status", "^failed$"]) == 2


def test_refusal_of_the_agent(agent: Agent, capsys: Output) -> None:
    agent.responses["/v1/agent/leave"] = (403, "Permission denied")
    assert main(["leave"]) == 1
    assert capsys.readouterr().err == (
        "Error leaving: Unexpected response code: 403 (Permission denied)\n"
    )


def test_kv_put_from_a_file(agent: Agent, tmp_path: Path) -> None:
    (tmp_path / "v").write_bytes(b"\xff\x00")
    assert main(["kv", "put", "-flags", "7", "a b", f"@{tmp_path / 'v'}"]) == 0
    assert agent.requests == [("PUT", "/v1/kv/a%20b?flags=7", b"\xff\x00", "")]


@pytest.mark.parametrize("address", ["10.0.0.256", "10.0..1", "1.2.3.4.5", "fd00::1::2"])
def test_a_mistyped_address_is_not_registered(agent: Agent, capsys: Output, address: str) -> None:
    """Consul #22467"""
    for flag in (f"-address={address}", f"-tagged-address=wan=[{address}]:80"):
        assert main(["services", "register", "-name=web", flag]) == 1
        assert f"Invalid service address {address}" in capsys.readouterr().err
    assert agent.requests == []


@pytest.mark.parametrize("address", ["10.0.0.1", "fd00::1", "1.example.com", "db"])
def test_addresses_and_host_names_are_registered(agent: Agent, address: str) -> None:
    flags = [f"-address={address}", f"-tagged-address=wan={address}"]
    assert main(["services", "register", "-name=web", *flags]) == 0
    assert agent.requests[0][2].count(f'"{address}"'.encode()) == 2


@pytest.mark.parametrize("command", ["token create", "role create -name=r"])
def test_templated_policies_come_from_a_flag_or_a_file(
    agent: Agent, capsys: Output, command: str
) -> None:
    """Consul #19389"""
    flags = ["-templated-policy=builtin/dns", "-templated-policy-file=x"]
    assert main(["acl", *command.split(), *flags]) == 1
    assert "Cannot combine" in capsys.readouterr().err
    assert agent.requests == []


def test_a_conflict_of_protocols_names_the_remedy(
    agent: Agent, capsys: Output, tmp_path: Path
) -> None:
    """Consul #22921"""
    (entry := tmp_path / "web.hcl").write_text('Kind = "service-defaults" Name = "web"')
    agent.responses["/v1/config"] = (500, 'discovery chain "web" uses inconsistent protocols')
    agent.responses["/v1/config/proxy-defaults/global"] = (403, "Permission denied")
    assert main(["config", "write", str(entry)]) == 1
    assert "first remove the service from those entries" in capsys.readouterr().err


def test_cas_that_fails(agent: Agent, capsys: Output) -> None:
    agent.responses["/v1/kv/k"] = (200, False)
    assert main(["kv", "delete", "-cas", "-modify-index=3", "k"]) == 1
    assert "Did not delete key k: CAS failed" in capsys.readouterr().err


def test_nobody_listens(capsys: Output) -> None:
    assert main(["kv", "get", "-http-addr=127.0.0.1:1", "x"]) == 1
    assert "dial tcp 127.0.0.1:1: connect: connection refused" in capsys.readouterr().err


def test_help_everywhere(capsys: Output) -> None:
    for name in COMMANDS:
        assert main([*name.split(), "-h"]) == 0, name
        assert capsys.readouterr().out.startswith(f"Usage: proconsul {name}")
    for name in GROUPS:
        assert main([*name.split(), "--help"]) == 0
        assert main(name.split()) == 1


def test_every_command_is_found_from_the_overview() -> None:
    leading = {
        " ".join(name.split()[:n]) for name in COMMANDS for n in range(1, name.count(" ") + 1)
    }
    assert leading == set(GROUPS)


def test_unknown_command(capsys: Output) -> None:
    assert main(["nope"]) == 127
    assert capsys.readouterr().err.endswith("\nUnknown command: nope\n")
    assert main(["acl", "polcy", "list"]) == 1
    assert capsys.readouterr().err.endswith("\nUnknown subcommand of acl: polcy\n")
    assert main([]) == 127
    assert "Every day:" in capsys.readouterr().err
    assert main(["--version"]) == 0
    assert capsys.readouterr().out.startswith(f"proconsul v{proconsul.VERSION}, ")


def test_under_the_name_consul_the_version_begins_with_the_line_that_nomad_reads(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", ["/usr/bin/consul", "version"])
    assert main(["version"]) == 0
    assert capsys.readouterr().out.startswith(f"Consul v1.22.0\nproconsul v{proconsul.VERSION}, ")


def test_the_package_runs_as_a_module_and_knows_its_version() -> None:
    command = [sys.executable, "-m", "proconsul", "version"]
    shown = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout
    assert f"proconsul v{proconsul.__version__}," in shown


def test_tls_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Output) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["tls", "ca", "create"]) == 0
    assert main(["tls", "cert", "create", "-server", "-dc", "dc2", "-node", "n"]) == 0
    assert main(["tls", "cert", "create", "-server", "-dc", "dc2"]) == 0
    assert main(["tls", "cert", "create", "-client", "-node", "n"]) == 1
    assert "-node requires -server" in capsys.readouterr().err
    assert sorted(p.name for p in tmp_path.iterdir()) == [
        "consul-agent-ca-key.pem", "consul-agent-ca.pem", "dc2-server-consul-0-key.pem",
        "dc2-server-consul-0.pem", "dc2-server-consul-1-key.pem", "dc2-server-consul-1.pem",
    ]  # fmt: skip
    for path in tmp_path.glob("*-key.pem"):
        assert path.stat().st_mode & 0o777 == 0o600
    assert main(["tls", "ca", "create"]) == 1


def test_validate(tmp_path: Path, capsys: Output) -> None:
    file = tmp_path / "a.hcl"
    file.write_text('data_dir = "/nonexistent/d" bind_addr = "127.0.0.1"')
    assert main(["validate", str(file)]) == 0
    assert capsys.readouterr().out == "Configuration is valid!\n"
    file.write_text("nope = 1")
    assert main(["validate", str(file)]) == 1
    assert "invalid config key nope" in capsys.readouterr().err


def test_columnize() -> None:
    assert columnize([["a", "b"], ["long", ""]]) == "a     b\nlong  "


def modules_of(*args: str) -> set[str]:
    """Runs a command in a new process, and returns the modules that it has loaded."""
    script = (
        "import os, sys; from proconsul.cli.main import main; main();"
        "print(*sys.modules, flush=True); os._exit(0)"  # a short command would end with its own status
    )
    return set(subprocess.check_output([sys.executable, "-c", script, *args], text=True).split())


@pytest.mark.parametrize(
    ("command", "path"),
    [
        ("members", "/v1/agent/members"),
        ("kv get -recurse k", "/v1/kv/k"),
        ("config list -kind=mesh", "/v1/config/mesh"),
    ],
)
def test_a_plain_request_imports_little(agent: Agent, command: str, path: str) -> None:
    agent.responses[path] = (200, [])
    loaded = modules_of(*command.split())
    assert agent.requests
    heavy = {
        "msgspec",
        "dataclasses",
        "cryptography",
        "uvloop",
        "asyncio",
        "grpc",
        "hcl",
        "lmdb",
        "httptools",
    }
    assert not heavy & loaded
    assert "proconsul.config.load" not in loaded


@pytest.mark.ci
def test_validate_imports_nothing_that_only_a_running_agent_needs(tmp_path: Path) -> None:
    (file := tmp_path / "a.hcl").write_text('data_dir = "/nonexistent/d" bind_addr = "127.0.0.1"')
    loaded = modules_of("validate", str(file))
    assert "valid!" in loaded
    assert loaded.isdisjoint({"asyncio", "ssl", "tempfile", "proconsul.app", "proconsul.host"})


@pytest.mark.ci
def test_reading_an_entry_imports_only_its_kind(agent: Agent) -> None:
    agent.responses["/v1/config/proxy-defaults/global"] = (200, {"Kind": "proxy-defaults"})
    loaded = modules_of("config", "read", "-kind=proxy-defaults", "-name=global")
    assert '"Kind":' in loaded
    kinds = {kind for kind, struct in ENTRY_TYPES.items() if struct.__module__ in loaded}
    assert kinds == {"proxy-defaults"}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("command", "mode"),
    [("kv get", "all"), ("agent", "normal"), ("setup", "normal"), ("acl recover", "normal")],
)
def test_only_short_commands_import_everything_lazily(command: str, mode: str) -> None:
    script = (
        "import sys; from proconsul.cli.main import main; main(); print(sys.get_lazy_imports())"
    )
    shown = subprocess.check_output(
        [sys.executable, "-c", script, *command.split(), "-h"], text=True
    )
    assert shown.split()[-1] == mode


def _run_python(script: str, *args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", script, *args], capture_output=True, text=True, check=False
    )


@pytest.mark.ci
def test_a_short_command_keeps_its_status_and_output_without_freeing_its_modules() -> None:
    script = (
        "import atexit, sys; sys.modules.pop('coverage', None); atexit.register(print, 'too late');"
        "from proconsul.cli.main import main; status = main(); print('buffered'); sys.exit(status)"
    )
    done = _run_python(script, "kv", "get")
    assert (done.returncode, done.stdout) == (1, "buffered\n")
    assert "Missing KEY" in done.stderr


@pytest.mark.ci
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_short_command_loads_ssl_only_for_tls(scheme: str, agent: Agent) -> None:
    address = os.environ["CONSUL_HTTP_ADDR"].rpartition("/")[2]
    script = "import sys; from proconsul.cli.main import main; main(); print('_ssl' in sys.modules)"
    agent.responses["/v1/kv/k"] = (200, [{"Key": "k", "Value": "dg=="}])
    done = _run_python(script, "kv", "get", f"-http-addr={scheme}://{address}", "k")
    assert done.stdout.split() == (["True"] if scheme == "https" else ["v", "False"])
    assert "Traceback" not in done.stderr


@pytest.mark.ci
def test_no_short_command_that_connects_can_import_a_user_of_https_connections() -> None:
    """`load_http_client` leaves `http.client` without that class."""
    graph = grimp.build_graph(
        "proconsul",
        include_external_packages=True,
        exclude_type_checking_imports=True,
        cache_dir=None,
    )

    def users(commands: Iterable[str]) -> set[str]:
        starts = {"proconsul.cli" + COMMANDS[name][0].partition(":")[0] for name in commands}
        modules = starts.union(*map(graph.find_upstream_modules, starts))
        lines = (
            row["line_contents"]
            for module in modules & graph.find_modules_that_directly_import("urllib")
            for row in graph.get_import_details(importer=module, imported="urllib")
        )
        return modules & {"urllib3", "requests"} | {line for line in lines if "request" in line}

    assert len(users(["agent"])) > 2
    assert not users(name for name in COMMANDS if is_short(name.split()) and name != "validate")


@pytest.mark.ci
def test_listing_intentions_does_not_load_msgspec(agent: Agent) -> None:
    row = {"SourceName": "web", "DestinationName": "db", "DestinationGroup": "eu"}
    agent.responses["/v1/connect/intentions"] = (200, [row])
    loaded = modules_of("intention", "list")
    assert "group:eu/db" in loaded
    assert "msgspec" not in loaded


@pytest.mark.ci
def test_checking_an_intention_does_not_load_the_model_of_calls(agent: Agent) -> None:
    agent.responses["/v1/connect/intentions/check"] = (200, {"Allowed": True})
    loaded = modules_of("intention", "check", "web", "db")
    assert "Allowed" in loaded
    assert "proconsul.domain.mesh.call.access" not in loaded


def test_each_kind_is_listed_under_its_own_name() -> None:
    assert [struct.KIND for struct in ENTRY_TYPES.values()] == list(ENTRY_TYPES)


def test_the_address_may_have_the_path_prefix_of_a_reverse_proxy(agent: Agent) -> None:
    """Consul #12914."""
    address = os.environ["CONSUL_HTTP_ADDR"].removeprefix("http://")
    agent.responses["/consul/v1/agent/leave"] = (200, "")
    assert main(["leave", f"-http-addr=http://{address}/consul"]) == 0
    assert agent.requests[0][:2] == ("PUT", "/consul/v1/agent/leave")
