"""Real Terraform, which talks to a client agent by mutual TLS. Its files are in `terraform/`."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from tests.interop.acl_support import acl_ready, acls, call_json
from tests.interop.agent_support import OURS, AgentProcess, Agents, until
from tests.interop.programs_support import token_for
from tests.support import peers
from tests.support.certs import TestAuthority

FILES = Path(__file__).with_name("terraform")
MESH_RULES = 'mesh = "write"\nservice_prefix "" { policy = "write" intentions = "write" }'
_KINDS = (
    "proxy-defaults", "mesh", "jwt-provider", "ingress-gateway", "terminating-gateway", "service-defaults",
    "service-resolver", "service-splitter", "service-router", "service-intentions", "exported-services",
)  # fmt: skip
_LISTS = (
    "acl/tokens", "acl/policies", "acl/roles", "acl/auth-methods", "acl/binding-rules", "agent/services",
    "catalog/nodes", "catalog/services", "peerings", "query", "kv/?keys",
    *(f"config/{kind}" for kind in _KINDS),
)  # fmt: skip


@contextmanager
def https_client(path: Path) -> Iterator[AgentProcess]:
    """Yields a client agent of a datacenter with TLS and default deny."""
    authority = TestAuthority(path)
    of_server, of_client = (
        {"ca_file": files.ca, "cert_file": files.certificate, "key_file": files.key}
        | dict.fromkeys(("verify_incoming", "verify_outgoing", "verify_server_hostname"), True)
        | {"connect": {"enabled": True}, "ports": {"dns": -1, "https": 8501}}
        for files in (authority.server("s1", "dc1"), authority.client("dc1"))
    )
    with closing(Agents(path)) as agents:
        server = agents.server(OURS, "s1", **of_server, **acls())
        acl = {"enabled": True, "default_policy": "deny"}
        client = acl_ready(agents.client(OURS, "c1", server, acl=acl, **of_client))
        token = token_for(
            client, 'node "c1" { policy = "write" }\nservice_prefix "" { policy = "read" }'
        )
        call_json(client, "PUT", "/v1/agent/token/agent", {"Token": token})
        call_json(client, "PUT", "/v1/kv/unmanaged", "stays")
        until(lambda: len(call_json(client, "GET", "/v1/catalog/nodes")) == 2)
        yield client
        for agent in agents.all:
            assert "Traceback" not in agent.log()


class Terraform:
    """An initialised working directory with one of the files, and a token with these rules."""

    def __init__(
        self, path: Path, agent: AgentProcess, name: str, rules: str, **variables: str
    ) -> None:
        self._path = path
        self._agent = agent
        self._env = {
            "HOME": str(path),
            "CHECKPOINT_DISABLE": "1",
            "TF_INPUT": "0",
            "TF_CLI_ARGS": "-no-color",
            "CONSUL_HTTP_ADDR": f"https://{agent.address}:8501",
            "CONSUL_HTTP_TOKEN": token_for(agent, f'agent "c1" {{ policy = "read" }}\n{rules}'),
            "CONSUL_TLS_SERVER_NAME": "localhost",
            "CONSUL_CA_FILE": agent.config["ca_file"],
            "CONSUL_CERT_FILE": agent.config["cert_file"],
            "CONSUL_KEY_FILE": agent.config["key_file"],
            **{f"TF_VAR_{key}": value for key, value in variables.items()},
        }
        for file in ("provider", name):
            shutil.copy(FILES / f"{file}.tf", path)
        self.run("init", f"-plugin-dir={peers.terraform_plugins()}")
        self._counts_before = self._count_objects()

    def run(self, *args: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = subprocess.run(
            [peers.terraform(), *args],
            cwd=self._path, env=self._env, capture_output=True, text=True, timeout=240, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stderr or done.stdout
        return done.stdout

    def converge(self, revision: int = 1) -> Any:
        """Applies, requires that the next plan is empty, and returns the file's output."""
        self._env["TF_VAR_revision"] = str(revision)
        self.run("apply", "-auto-approve")
        self.run("plan", "-detailed-exitcode")
        (output,) = json.loads((self._path / "terraform.tfstate").read_text())["outputs"].values()
        return output["value"]

    def destroy(self) -> None:
        """Destroys the resources, and requires that nothing is left."""
        self.run("destroy", "-auto-approve")
        until(lambda: self._count_objects() == self._counts_before)

    def _count_objects(self) -> dict[str, int]:
        return {route: len(call_json(self._agent, "GET", f"/v1/{route}")) for route in _LISTS}
