"""Real Envoys end a contractor's session into a shop when his token expires, whatever his client does."""

import time
from pathlib import Path

import pytest

from proconsul.mesh.envoy.names import caller_hints
from tests.e2e.setup_federation import Node
from tests.e2e.test_dial_from_a_client import ECHO, _add, _join
from tests.e2e.test_people_removal import SAVE, SAVED_CALL, _dial
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

LIFETIME_S = 60


def _delete_token(hub: Node, file: str) -> None:
    read = f"proconsul acl token read -self -token $(cat {file})"
    hub.run(f"proconsul acl token delete -id $({read} | awk '/^AccessorID/ {{print $2}}')")


def test_his_session_ends_within_a_minute_and_those_of_another_identity_stay(
    tmp_path: Path,
) -> None:
    peers.namespaces()
    with some_machines(tmp_path, (1, 2), only_gateways((1,))) as shells:
        hub = Node(shells[0], "dc1", "s1", "server,gateway")
        shop = Node(shells[1], "shop2", "box", "server,gateway")
        for shell in shells:
            shell.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        assert not hub.set_up()
        hub.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
        hub.wait_until_ready()
        _join(hub, shop, "-branch -service ssh")
        shop.run(f"{ECHO} > echo.log 2>&1 &")
        _add(shop, "ssh -port 2222 -protocol tcp")
        for identity in "people", "staff":
            hub.run(f"proconsul intention create dc:dc1/{identity} ssh")
        hub.run("proconsul people add -identity staff bob > bob.token")
        of_bob = _dial("bob").replace("people", "staff")
        hub.until(f"echo ready | {of_bob}", "shop2 ready")
        hub.run(f"mkfifo input; ({of_bob}; echo has ended) < input > bob 2>&1 & exec 7> input")
        hub.until("echo first >&7; cat bob", "shop2 first")

        hub.run(f"proconsul people add -role dial -expires {LIFETIME_S}s carl > carl.token")
        expiry = time.monotonic() + LIFETIME_S
        hub.until(f"{SAVE} carl")
        call = f"HOLD=1 {SAVED_CALL} carl.json {' '.join(caller_hints('people', 'dc1'))}"
        hub.run(f"({call}; echo has ended) > carl 2>&1 7>&- &")
        upstream = "-service people -upstream ssh.shop2:5432"
        hub.run(f"proconsul connect proxy -token-file carl.token {upstream} > proxy 2>&1 7>&- &")
        assert "has ended" not in hub.until("cat carl", "shop2 saved")
        time.sleep(max(0.0, expiry - time.monotonic()))
        hub.until("cat carl", "has ended")
        hub.until("cat proxy", "The token of carl has expired")
        assert time.monotonic() - expiry < 60
        assert "has ended" not in hub.until("echo second >&7; cat bob", "shop2 second")

        # His commands go on with the new token in his file, as after another sign-in.
        hub.run("cp bob.token former.token; proconsul people add -identity staff bob > new.token")
        hub.run("mv new.token bob.token")
        _delete_token(hub, "former.token")
        time.sleep(35)  # longer than the command takes to notice
        assert "has ended" not in hub.until("echo third >&7; cat bob", "shop2 third")
        _delete_token(hub, "bob.token")
        hub.until("cat bob", "The token of bob has expired or was deleted")
