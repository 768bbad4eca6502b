"""PostgreSQL under Patroni, with an agent as the store in which Patroni's members find their leader."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.interop.acl_support import call, call_json
from tests.interop.agent_support import AgentProcess, free_address
from tests.interop.programs_support import python_program, running, token_for
from tests.support import peers

RULES = """
key_prefix "service/shop/" { policy = "write" }
service "shop" { policy = "write" }
session_prefix "" { policy = "write" }
node_prefix "" { policy = "read" }
agent_prefix "" { policy = "read" }
"""
# PostgreSQL refuses root. In a user namespace it sees another user, who may still read what root owns
AS_USER = ("unshare", "--user", "--map-user=1000", "--map-group=1000")


@contextmanager
def member(server: AgentProcess, name: str, path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """One PostgreSQL of the cluster `shop`, as long as the block lasts."""
    address = free_address()
    config = {
        "scope": "shop",
        "name": name,
        "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
        "consul": {
            "host": server.address,
            "port": 8500,
            "token": token_for(server, RULES),
            "register_service": True,
            "service_check_interval": "1s",
        },
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 1, "retry_timeout": 3},
            "initdb": [{"encoding": "UTF8"}, {"auth": "trust"}, "no-sync"],
        },
        "postgresql": _postgresql(address, path / name),
    }
    (path / f"{name}.yml").write_text(json.dumps(config))  # JSON is YAML
    command, env = python_program("patroni")
    with running([*AS_USER, *command, path / f"{name}.yml"], path / f"{name}.log", env) as process:
        yield process


def crash(process: subprocess.Popen[bytes], name: str, path: Path) -> None:
    """End a member without a farewell: Patroni, then the PostgreSQL that it leaves behind."""
    process.kill()
    process.wait()
    os.kill(int((path / name / "postmaster.pid").read_text().split()[0]), signal.SIGQUIT)


def _postgresql(address: str, path: Path) -> dict[str, Any]:
    return {
        "listen": f"{address}:5432",
        "connect_address": f"{address}:5432",
        "data_dir": str(path),
        "bin_dir": str(peers.postgresql()),
        "pgpass": f"{path}.pgpass",
        "pg_hba": ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"],
        "authentication": {
            "superuser": {"username": "postgres"},
            "replication": {"username": "replicator"},
        },
        "parameters": {"unix_socket_directories": "", "fsync": False, "shared_buffers": "16MB"},
    }


def leader(server: AgentProcess) -> str:
    """The name of the member that holds the leader's key, "" for none."""
    status, _, text = call(server, "GET", "/v1/kv/service/shop/leader?raw")
    return text if status == 200 else ""


def registered(server: AgentProcess, role: str) -> list[str]:
    """The names of the members that are healthy in this role according to the catalog."""
    found = call_json(server, "GET", f"/v1/health/service/shop?passing&tag={role}")
    return [entry["Service"]["ID"].rpartition("/")[2] for entry in found]
