"""A server and a client agent with TLS and default deny, and the commands for logins."""

import json
import shlex
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from tests.interop.acl_support import acl_ready, acls, call, cli
from tests.interop.agent_support import OURS, AgentProcess, Agents
from tests.support.certs import TestAuthority


@contextmanager
def secure_client(path: Path, **settings: Any) -> Iterator[AgentProcess]:
    """Yields a client agent of our server. Fails if a JWT or a traceback reaches a log."""
    files = TestAuthority(path).server("any", "dc1")
    tls = {"ca_file": files.ca, "verify_outgoing": True, "verify_server_hostname": True}
    with closing(Agents(path)) as agents:
        server = agents.server(
            OURS, "s1", cert_file=files.certificate, key_file=files.key, **tls, **acls(), **settings
        )
        acl = {"enabled": True, "default_policy": "deny"}
        yield acl_ready(agents.client(OURS, "c1", server, acl=acl, **tls, **settings))
        for agent in agents.all:
            assert "eyJ" not in agent.log()
            assert "Traceback" not in agent.log()


def run(agent: AgentProcess, line: str, *more: str, program: tuple[str, ...] = OURS) -> str:
    """Runs a command that must succeed."""
    status, out, err = cli(agent, program, *shlex.split(line), *more)
    assert status == 0, (line, err)
    return out


def acl(agent: AgentProcess, line: str, *more: str, program: tuple[str, ...] = OURS) -> Any:
    return json.loads(run(agent, f"acl {line} -format=json", *more, program=program))


def login(agent: AgentProcess, method: str, jwt: str) -> tuple[int, Any]:
    """Returns the status, and the token or the error."""
    body = {"AuthMethod": method, "BearerToken": jwt}
    status, _, text = call(agent, "POST", "/v1/acl/login", body, token="")
    return status, json.loads(text) if status == 200 else text


def may_register(agent: AgentProcess, secret: str, service: str) -> bool:
    return call(agent, "PUT", "/v1/agent/service/register", {"Name": service}, secret)[0] == 200
