"""docs/how-to/machines.md, word for word, on installed machines with real Envoys."""

import re
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, install, packages, steps_of
from tests.e2e.typed_machines import only_gateways, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(800), pytest.mark.nightly]

WHOLE = "proconsul federation status && echo whole", r"dc2.*whole$", 90.0


def test_machines_survive_an_older_snapshot_and_a_deleted_token_but_not_a_revocation(
    tmp_path: Path, packages: Path
) -> None:
    peers.namespaces()
    steps = steps_of("how-to/machines.md") | steps_of("how-to/take-access-away.md")
    with some_machines(tmp_path, (1, 2, 3, 4), only_gateways((1, 2), (3, 4))) as machines:
        install(machines, packages)
        s1, gw1, t1, web7 = machines
        s1.types("proconsul setup -node s1", SLOW_S)
        token = s1.types("cat /etc/proconsul/tokens/management")
        for machine in machines:
            machine.types(f"export CONSUL_HTTP_TOKEN={token}")
        s1.types("proconsul snapshot save alone.snap")
        for machine, node, role, datacenter in (
            (gw1, "gw1", "gateway", "dc1"),
            (t1, "t1", "server,gateway", "dc2"),
            (web7, "web7", "client", "dc2"),
        ):
            line = s1.types(f"proconsul federation invite -role {role} {datacenter} 2> /dev/null")
            machine.types(f"proconsul setup -node {node} -role {role} -join {line}", SLOW_S)
        until_seen(s1, *WHOLE)

        s1.types("proconsul snapshot restore -access=restore alone.snap")
        for server in (s1, t1):
            until_seen(server, *WHOLE)
        until_seen(web7, "dig @127.0.0.1 -p 8600 +short s1.node.dc1.consul", r"^10\.9\.0\.1$")

        own = t1.types("proconsul acl token read -self -token $(cat /etc/proconsul/tokens/gateway)")
        s1.types("proconsul acl token delete -id " + re.findall(r"AccessorID: +(\S+)", own)[0])
        until_seen(t1, "cat /run/proconsul.log", "the gateway still has its deleted token")
        t1.types(steps["new_token"], SLOW_S)
        until_seen(s1, *WHOLE)

        assert "Arrived in 2 of 2 sites." in s1.types(steps["revoke"])
        assert re.search(r"dc2 +web7 +client +revoked", t1.types(steps["list_machines"]))
        assert web7.tries("proconsul catalog nodes", SLOW_S)[1] != 0
        assert "web7" not in t1.types("proconsul catalog nodes; proconsul members")

        s1.types(steps["invite_group"])
