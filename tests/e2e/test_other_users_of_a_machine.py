"""What a login user without a token reaches through another person's proxy."""

from pathlib import Path

import pytest

from tests.e2e.setup_federation import Node
from tests.e2e.test_dial_from_a_client import ECHO, _add
from tests.e2e.typed_machines import some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1500)]


def as_user(name: str) -> str:
    return f"setpriv --reuid {name}"


def test_a_colleague_cannot_call_through_a_persons_proxy(tmp_path: Path) -> None:
    peers.namespaces()
    with some_machines(tmp_path, [1]) as (shell,):
        hub = Node(shell, "dc1", "s1", "server")
        shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        assert not hub.set_up()
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.until("proconsul people add -role dial ada > ada.token")
        hub.run(f"{ECHO} > echo.log 2>&1 &")
        _add(hub, "ssh -port 2222 -protocol tcp")
        hub.run("proconsul intention create people ssh")
        proxy = "proconsul connect proxy -service people"
        hub.run(f"{proxy} -token-file ada.token -upstream ssh:5001 > ada.log 2>&1 &")
        hub.run(f"{proxy} -upstream ssh:5002 > service.log 2>&1 &")

        def call(user: str, port: int) -> str:
            script = f"exec 8<> /dev/tcp/127.0.0.1/{port}; echo hello >&8; head -1 <&8"
            return f"{as_user(user)} bash -c '{script}'"

        hub.until(call("root", 5001), "hello")
        hub.until(call("nobody", 5002), "hello")
        assert "hello" not in shell.tries(call("nobody", 5001))[0]
        assert "The caller has the user ID 65534" in hub.run("cat ada.log")
