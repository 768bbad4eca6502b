"""A program written in Node.js, with npm's `consul`, on an agent of ours."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.interop.programs_support import denying_server, token_for
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.ci]

PROGRAM = Path(__file__).with_name("node_program.cjs")
RULES = """
agent_prefix "" { policy = "read" }
event_prefix "" { policy = "write" }
key_prefix "app/" { policy = "write" }
node_prefix "" { policy = "read" }
query_prefix "" { policy = "write" }
service "web" { policy = "write" }
session_prefix "" { policy = "write" }
"""


def test_the_calls_of_the_node_client_return_what_the_client_documents(tmp_path: Path) -> None:
    command = [peers.node(), PROGRAM]
    env = {**os.environ, "NODE_PATH": str(peers.programs() / "node/node_modules")}
    with denying_server(tmp_path) as server:
        done = subprocess.run(
            [*command, server.address, token_for(server, RULES)],
            env=env, capture_output=True, text=True, timeout=60, check=False,
        )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
