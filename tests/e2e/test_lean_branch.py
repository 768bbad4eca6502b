"""A branch often runs on a small box, so its agent loads only the subsystems that it uses."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.nat_sites import BOTH
from tests.e2e.setup_federation import CALL, Node
from tests.e2e.typed_machines import only_gateways, some_machines
from tests.support import peers

pytestmark = [pytest.mark.nightly, pytest.mark.netns, pytest.mark.peer]

LOG_IMPORTS = """proconsul() {
  if [ "$1" = agent ]; then PYTHONVERBOSE=1 command proconsul "$@"; else command proconsul "$@"; fi
}"""
FEATURES_CALL = r"""printf '\0\0\0\0\0' | curl -sS -m 10 -i --http2-prior-knowledge --data-binary @- \
  --unix-socket own/data/sockets/proconsul-grpc.sock -H x-consul-token:$CONSUL_HTTP_TOKEN \
  -H content-type:application/grpc -H te:trailers \
  localhost/hashicorp.consul.dataplane.DataplaneService/GetSupportedDataplaneFeatures | strings"""
DATAPLANES = {"proconsul.mesh.dataplane.services", "proconsul.proto.dataplane_pb2"}
STATISTICS = {"proconsul.mesh.traffic.statistics", "httpcore"}
NEVER_USED = {"proconsul.agent.client", "proconsul.audit.log", "acme", "apprise", "botocore", "jwt"}


@pytest.fixture
def branch(tmp_path: Path) -> Iterator[Node]:
    """An outbound-only branch whose service has called one of the hub."""
    peers.namespaces()
    with some_machines(tmp_path, (1, 2), only_gateways()) as machines:
        hub, site = (Node(shell, f"dc{shell.number}", "box", BOTH) for shell in machines)
        site.run(LOG_IMPORTS)
        for node in hub, site:
            node.run(f"PATH={Path(peers.envoy()).parent}:$PATH")
        _set_up(hub)
        hub.until("proconsul federation relays dc1")
        hub.run("python3 -m http.server -b 127.0.0.1 8080 > application.log 2>&1 &")
        hub.add_service("orders -port 8080 -protocol http")
        hub.run("proconsul intention create 'branches:*' orders")
        output = hub.until("proconsul federation invite -branch -outbound-only -service till dc2")
        _set_up(site, "-join " + re.findall(r"proconsul1_\S+", output)[0])
        site.add_service("till -upstream orders.dc1:5000")
        site.until(CALL)
        yield site


def _set_up(node: Node, options: str = "") -> None:
    assert not node.set_up(options)
    node.run("export CONSUL_HTTP_TOKEN=$(cat own/config/tokens/management)")
    node.wait_until_ready()


def _modules(node: Node) -> set[str]:
    log = (node.shell.directory / "agent.log").read_text(errors="replace")
    return set(re.findall(r"import '(\S+)'", log))


def test_a_branch_loads_large_subsystems_only_at_their_first_use(branch: Node) -> None:
    assert _modules(branch) & (DATAPLANES | STATISTICS | NEVER_USED) == set()

    assert "grpc-status: 0" in branch.run(FEATURES_CALL)
    assert _modules(branch) >= DATAPLANES

    branch.until(f"{CALL} >/dev/null && proconsul mesh top -once", "till.*orders")
    assert _modules(branch) >= STATISTICS
