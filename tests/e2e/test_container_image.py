"""The image's entry point follows the conventions of Consul's image."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from proconsul.dev.waiting import until
from tests.e2e.bare_machines import IN_ROOT, OLD, packages
from tests.e2e.containers import container, image
from tests.e2e.typed_machines import Machine, some_machines, until_seen

__all__ = ["image", "packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(800), pytest.mark.ci]


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory, image: str) -> Iterator[Machine]:
    with some_machines(tmp_path_factory.mktemp("host"), [1]) as [machine]:
        yield machine


def test_the_default_is_a_development_agent(host: Machine, image: str, tmp_path: Path) -> None:
    host.types(f"{container(image, tmp_path, user='consul')} > dev.log 2>&1 &")
    until_seen(host, "curl -s 10.9.0.1:8500/v1/status/leader", ":8300")
    host.types(f"kill -INT $(cat {tmp_path}/pid) && wait $!")


def test_variables_configure_a_server_that_is_not_root(
    host: Machine, image: str, tmp_path: Path
) -> None:
    for name in ("data", "config"):
        (tmp_path / name / "lost+found").mkdir(parents=True)
    (tmp_path / "config/local.json").symlink_to("/etc/passwd")
    settings = {"node_meta": {"note": "a\\nb $HOME"}}
    command = container(
        image,
        tmp_path,
        ["agent", "-server", "-bootstrap", "-http-port=80"],
        [f"{tmp_path}/{name}:/consul/{name}" for name in ("data", "config")],
        CONSUL_LOCAL_CONFIG=json.dumps(settings),
        CONSUL_BIND_INTERFACE="lo",
        CONSUL_CLIENT_INTERFACE="lan",
        CONSUL_ALLOW_PRIVILEGED_PORTS="",
    )
    host.types(f"{command} > server.log 2>&1 &")
    agent = json.loads(until_seen(host, "curl -s 10.9.0.1/v1/agent/self", "Member"))
    assert (agent["Member"]["Addr"], agent["Meta"]["note"]) == ("127.0.0.1", "a\\nb $HOME")
    assert host.types(f"stat -c %u:%g {tmp_path}/data/raft") == "100:1000"
    assert host.types(f"stat -c %u:%a {tmp_path}/config/local.json") == "100:600"
    host.types(f"kill -KILL $(cat {tmp_path}/pid); wait")


@pytest.mark.parametrize(
    "command",
    [
        "docker-entrypoint.sh consul agent -dev -config-file /mnt/pipe.json",
        "consul agent -dev -config-file /mnt/pipe.json",
        # Like the interpreter while it starts, this program has no handler.
        "docker-entrypoint.sh cat /mnt/pipe.json",
    ],
)
def test_sigterm_stops_the_start_if_the_entry_point_is_replaced(
    image: str, tmp_path: Path, command: str
) -> None:
    (volume := tmp_path / "volume").mkdir()
    os.mkfifo(volume / "pipe.json")
    arguments = [IN_ROOT, tmp_path, image, f"{volume}:/mnt", "--", *command.split()]
    # The pipe opens once the program reads it, and then holds the program there.
    with subprocess.Popen(arguments) as started, (volume / "pipe.json").open("w"):
        pid = int((tmp_path / "pid").read_text())

        def has_stopped() -> bool:
            """Python misses a signal that arrives just before its `read` blocks, so this repeats it."""
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                started.wait(5)
            return started.returncode is not None

        try:
            until(has_stopped, "the end of the program", 30, accept=bool)
            assert started.returncode == 128 + signal.SIGTERM
        finally:
            started.kill()


@pytest.mark.parametrize(
    ("command", "environment", "status", "output"),
    [
        ("-version", {}, 0, f"proconsul v{OLD},"),
        ("consul version", {}, 0, f"proconsul v{OLD},"),
        ("join -h", {}, 0, "Usage: proconsul join"),
        ("id -un", {}, 0, "root"),
        ("nonsense", {}, 127, "Unknown command: nonsense"),
        ("agent", {"CONSUL_BIND_INTERFACE": "eth9"}, 1, "eth9 has no IPv4 address"),
        ("agent", {"CONSUL_LOCAL_CONFIG": "{}"}, 1, "needs a writable /consul/config"),
        ("kv put a @/etc/shadow", {}, 1, "permission denied"),
        ("kv put a @/etc/shadow", {"CONSUL_UID": "7", "CONSUL_GID": "42"}, 1, "connection refused"),
        ("kv put a @/etc/shadow", {"CONSUL_DISABLE_PERM_MGMT": ""}, 1, "connection refused"),
    ],
)
def test_commands_with_a_read_only_configuration(
    host: Machine,
    image: str,
    tmp_path: Path,
    command: str,
    environment: dict[str, str],
    status: int,
    output: str,
) -> None:
    volumes = [f"{tmp_path}/config:/consul/config:ro"]
    printed, got = host.tries(container(image, tmp_path, command.split(), volumes, **environment))
    assert (got, output in printed) == (status, True), printed
