"""What the tests of programs that people run on Consul share: a server, tokens, and processes.

The server denies by default, so that each program needs the permissions that its documentation names.
`PROCONSUL_PROGRAMS_ON=consul` puts real Consul in its place: what tests expect has to hold there too.
"""

import http.client
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

from tests.interop.acl_support import MASTER, acl_ready, acls, call_json
from tests.interop.agent_support import OURS, THEIRS, AgentProcess, Agents, until
from tests.support import peers

SERVER = THEIRS if os.environ.get("PROCONSUL_PROGRAMS_ON") == "consul" else OURS
_policies = count()


@contextmanager
def denying_server(path: Path, **config: Any) -> Iterator[AgentProcess]:
    """A server that is alone in its datacenter; its agent has the management token."""
    if SERVER is THEIRS:
        peers.consul()
    agents = Agents(path)
    try:
        server = acl_ready(agents.server(SERVER, "srv", **acls(agent=MASTER), **config))
        until(lambda: call_json(server, "GET", "/v1/health/node/srv"))
        yield server
    finally:
        agents.close()


@contextmanager
def denying_client(path: Path, **config: Any) -> Iterator[AgentProcess]:
    """A client agent of such a server."""
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"agent": MASTER}}
    with denying_server(path) as server, closing(Agents(path)) as agents:
        yield acl_ready(agents.client(SERVER, "client", server, acl=acl, **config))


def token_for(agent: AgentProcess, rules: str) -> str:
    """The secret of a new token with these rules."""
    policy = {"Name": f"policy-{next(_policies)}", "Rules": rules}
    call_json(agent, "PUT", "/v1/acl/policy", policy)
    token = call_json(agent, "PUT", "/v1/acl/token", {"Policies": [{"Name": policy["Name"]}]})
    return str(token["SecretID"])


def python_program(module: str) -> tuple[list[str], dict[str, str]]:
    """The command and environment of a program that scripts/get-programs fetched from PyPI."""
    libraries = str(peers.programs() / "python")
    return [sys.executable, "-m", module], {**os.environ, "PYTHONPATH": libraries}


@contextmanager
def running(
    command: Sequence[str | Path], log: Path, env: dict[str, str] | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """A program as long as the block lasts; it may end sooner. A failure shows the end of its log."""
    with log.open("ab") as output:
        process = subprocess.Popen(
            command, stdout=output, stderr=output, stdin=subprocess.DEVNULL, env=env
        )
    try:
        yield process
    except BaseException as error:
        error.add_note(f"{log.name}: {log.read_text(errors='replace')[-4000:]}")
        raise
    finally:
        process.terminate()
        try:
            process.wait(60)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def fetch(address: str, port: int, path: str, host: str = "") -> tuple[int, str]:
    """Status and text of a GET, for a virtual host if one is named."""
    connection = http.client.HTTPConnection(address, port, timeout=60)
    try:
        connection.request("GET", path, headers={"Host": host} if host else {})
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()
