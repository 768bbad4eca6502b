"""A real Nomad beside a client agent, set up as docs/how-to/integrations.md says, and jobs for it."""

import json
import os
import subprocess
import sys
from typing import Any

from proconsul.dev import application
from proconsul.dev.api import Api
from proconsul.dev.spec import Host
from proconsul.dev.waiting import Missing, until
from proconsul.dev.world import World
from tests.support import peers

PORTS = {"ports": {"http": 8500, "https": 8501, "grpc": 8502, "grpc_tls": 8503, "dns": -1}}
"""Nomad uses only those with TLS. The others are for the world itself."""
AUTH_METHOD = "nomad-workloads"
_JWKS = "/.well-known/jwks.json"
_RULES = """
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "write" }
"""
_ISOLATED = (
    *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec"),
    'for path in /run /var/lib; do mount -t tmpfs none $path; done; exec "$@"',
    "sh",
)
"""Tasks, mounts and the state of CNI end with Nomad."""


class Nomad:
    """A server and a client on one host. They end with the world."""

    def __init__(self, world: World, host: Host, more_rules: str = "", **consul: str) -> None:
        self.world = world
        self.host = host
        self.consul = world.api(host)
        self.api = self.at(4646, "127.0.0.1")
        self._directory = world.directory / host.label
        (self._directory / "consul").symlink_to(world.programs.proconsul()[0])
        self._settings = {"token": self._create_token(_RULES + more_rules), **consul}
        self._start("server", 4646)
        # A client that registers before the server has a key tries again only after 15 s.
        until(lambda: expect(bool(self.api.get(_JWKS)["keys"]), True), "Nomad has a key")
        self._start("client", 4656)

    def set_up(self) -> None:
        """Runs `nomad setup consul`."""
        keys = self.world.pki.keys(self.host)
        assert self.world.spec.acl
        env = {
            "CONSUL_HTTP_ADDR": "https://127.0.0.1:8501",
            "CONSUL_HTTP_TOKEN": self.world.spec.acl.master,
            "CONSUL_CACERT": str(keys.ca),
            "CONSUL_CLIENT_CERT": str(keys.certificate),
            "CONSUL_CLIENT_KEY": str(keys.key),
        }
        url = f"http://{self.host.lan}:4646{_JWKS}"
        argv = [peers.nomad(), "setup", "consul", "-y", "-jwks-url", url]
        subprocess.run(
            self.world.network.command(self.host, argv),
            env=os.environ | env,
            check=True,
            timeout=120,
        )

    def run(self, name: str, group: str) -> None:
        """Submits a job of one group. It is not restarted, so that no failure is hidden."""
        text = f"""job "{name}" {{
          group "{name}" {{
            restart {{ attempts = 0 }}
            reschedule {{
              attempts  = 0
              unlimited = false
            }}
            {group}
          }}
        }}"""
        job = json.loads(self.api.post("/v1/jobs/parse", {"JobHCL": text}))
        self.api.post("/v1/jobs", {"Job": job})

    def at(self, port: int, address: str = "") -> Api:
        """Returns an HTTP client for a port of the host."""
        target = (address or self.host.lan, port)
        return Api(lambda limit: self.world.network.connect(self.host, target, limit), 30.0)

    def allocation(self, job: str) -> Any:
        """Waits until the job runs. If it fails, the error has the events of its tasks."""

        def running() -> Any:
            for found in self.api.get(f"/v1/job/{job}/allocations"):
                states = (found["TaskStates"] or {}).values()
                events = [event["DisplayMessage"] for state in states for event in state["Events"]]
                assert found["ClientStatus"] != "failed", "\n".join(events)
                if {state["State"] for state in states} != {"running"}:
                    raise Missing(str(events))
                return found
            raise Missing(str(self.api.get(f"/v1/job/{job}/evaluations")))

        return until(running, f"{job} runs", interval_s=0.2)

    def renders(self, job: str, text: str) -> None:
        """Waits until the template of the job has this result."""
        path = f"/v1/client/fs/cat/{self.allocation(job)['ID']}?path=app/local/rendered"
        until(lambda: expect(self.api.request("GET", path)[2].decode(), text), "the template")

    def reaches(self, port: int, name: str) -> None:
        """Waits until a call to a port of the host is answered by this application."""
        until(lambda: expect(self.at(port).get("/")["name"], name), name, interval_s=0.2)

    def tokens(self) -> Any:
        """Returns the tokens that workloads got by logging in."""
        return self.consul.get("/v1/acl/tokens", authmethod=AUTH_METHOD)

    def stop_jobs(self) -> None:
        """Stops all jobs, and waits until their tokens, services and checks are gone."""

        def remains() -> list[str]:
            ids = [
                *self.consul.get("/v1/agent/services"),
                *self.consul.get(f"/v1/catalog/node/{self.host.name}")["Services"],
                *(check["ServiceID"] for check in self.consul.get("/v1/health/state/any")),
            ]
            return [found for found in ids if found.startswith("_nomad-task-")]

        assert remains()
        assert self.tokens()
        for job in self.api.get("/v1/jobs"):
            self.api.delete(f"/v1/job/{job['ID']}")
        until(lambda: expect(remains() + self.tokens(), []), "nothing is left", interval_s=0.2)

    def _create_token(self, rules: str) -> str:
        name = f"nomad-{self.host.label}"
        primary = self.world.api(self.world.servers("dc1")[0])
        primary.put("/v1/acl/policy", {"Name": name, "Rules": rules})
        token = json.loads(primary.put("/v1/acl/token", {"Policies": [{"Name": name}]}))
        until(lambda: self.consul.get(f"/v1/acl/token/{token['AccessorID']}"), "replication")
        return str(token["SecretID"])

    def _start(self, role: str, port: int) -> None:
        path = self._directory / f"nomad-{role}.json"
        path.write_text(json.dumps(self._config(role) | {"ports": {"http": port}}))
        argv = [*_ISOLATED, peers.nomad(), "agent", "-config", str(path)]
        env = {"PATH": f"{self._directory}:{os.environ['PATH']}"}
        self.world.run(self.host, path.stem, argv, env)

    def _config(self, role: str) -> dict[str, Any]:
        keys = self.world.pki.keys(self.host)
        identity = {"aud": ["consul.io"], "ttl": "1h"}
        return {
            "data_dir": "/run/n",  # the path of a Unix socket must be short
            "region": self.host.datacenter.name,
            "disable_update_check": True,
            "advertise": dict.fromkeys(("http", "rpc", "serf"), self.host.lan),
            "server": {"enabled": role == "server", "bootstrap_expect": 1},
            "client": {
                "enabled": role == "client",
                "servers": [self.host.lan],
                "cni_path": str(peers.cni_plugins()),
                "cpu_total_compute": 10_000,
                "network_interface": "eth0",
                "options": {
                    "fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean",
                    "driver.allowlist": "raw_exec",
                },
            },
            "plugin": [{"raw_exec": [{"config": [{"enabled": True}]}]}],
            "consul": {
                "address": "127.0.0.1:8501",
                "grpc_address": "127.0.0.1:8503",
                "ssl": True,
                "ca_file": str(keys.ca),
                "cert_file": str(keys.certificate),
                "key_file": str(keys.key),
                "service_identity": identity,
                "task_identity": identity,
                **self._settings,
            },
        }


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise Missing(f"{found!r} instead of {wanted!r}")


def allow(api: Api, source: str, destination: str) -> None:
    sources = [{"Name": source, "Action": "allow"}]
    api.put("/v1/config", {"Kind": "service-intentions", "Name": destination, "Sources": sources})


def mesh_service(name: str, port: int, connect: str, more: str = "", label: str = "open") -> str:
    """Returns a bridge network that publishes `port`, and a service whose Envoy runs without Docker."""
    return f"""
    network {{
      mode = "bridge"
      port "open" {{
        static = {port}
        to     = {port}
      }}
    }}
    service {{
      name = "{name}"
      port = "{label}"
      {more}
      connect {{
        {connect}
        sidecar_task {{
          driver = "raw_exec"
          config {{
            command = "/usr/bin/env"
            args = ["-C", "..", "{peers.envoy()}", "--disable-hot-restart", "--concurrency", "1",
                    "-c", "${{NOMAD_SECRETS_DIR}}/envoy_bootstrap.json"]
          }}
        }}
      }}
    }}"""


def with_sidecar(name: str, port: int, upstream: str = "", task: str = "", more: str = "") -> str:
    """Returns a group with an application. A call to `port` of the host goes to its upstream."""
    proxy = f"""proxy {{
      upstreams {{
        {upstream}
        local_bind_address = "0.0.0.0"
        local_bind_port    = {port}
      }}
    }}"""
    connect = f"sidecar_service {{\n{proxy if upstream else ''}\n}}"
    return f"""{mesh_service(name, port, connect, more, "8080")}
    task "app" {{
      driver = "raw_exec"
      config {{
        command = "{sys.executable}"
        args    = ["-I", "{application.__file__}", "{name}", "127.0.0.1", "8080"]
      }}
      {task}
    }}"""


def template(text: str) -> str:
    """Returns the part of a task that renders a template with the task's own identity."""
    return f"""consul {{}}
    template {{
      data        = {json.dumps(text)}
      destination = "local/rendered"
      change_mode = "noop"
      wait {{
        min = "10ms"
        max = "100ms"
      }}
    }}"""
