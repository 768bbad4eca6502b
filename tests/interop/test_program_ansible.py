"""A playbook over Ansible's Consul modules, on a server of ours."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.interop.acl_support import MASTER, call_json
from tests.interop.programs_support import denying_server, python_program
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.ci]

PLAYBOOK = Path(__file__).with_name("playbook.yml")


@pytest.mark.nightly
def test_a_playbook_of_all_modules_succeeds(tmp_path: Path) -> None:
    command, env = python_program("ansible")
    env |= {
        "ANSIBLE_COLLECTIONS_PATH": str(peers.programs() / "python"),
        "ANSIBLE_HOME": str(tmp_path / "home"),
        "ANSIBLE_PYTHON_INTERPRETER": command[0],
        "ANSIBLE_PIPELINING": "1",
        "LC_ALL": "C.UTF-8",
    }
    with denying_server(tmp_path) as server:
        variables = json.dumps({"address": server.address, "management": MASTER})
        done = subprocess.run(
            [*command, "playbook", "-i", "localhost,", "-e", variables, PLAYBOOK],
            env=env, capture_output=True, text=True, timeout=240, check=False,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr
        assert call_json(server, "GET", "/v1/agent/services")["shop"]["Meta"] == {"team": "red"}
        assert call_json(server, "GET", "/v1/agent/checks")["up"]["ServiceID"] == "shop"
        (session,) = call_json(server, "GET", "/v1/session/list")
        assert (session["Name"], session["TTL"], session["LockDelay"]) == ("deploy", "60s", 10**9)
        (lock,) = call_json(server, "GET", "/v1/kv/shop/lock")
        assert lock["Session"] == session["ID"]
