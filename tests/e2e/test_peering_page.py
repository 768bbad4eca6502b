"""docs/how-to/peering.md, word for word, on two machines that `proconsul setup` has made."""

from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, install, packages, steps_of
from tests.e2e.typed_machines import only_gateways, some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.nightly]

SERVE = "(python3 -m http.server -b 127.0.0.1 -d www 8080 > api.log 2>&1 & echo $! > api.pid)"
API = f"""mkdir www && echo "hello from bank" > www/index.html
{SERVE}
proconsul services add api -port 8080"""
REDIRECT = """proconsul config write - <<'EOF'
Kind = "service-resolver"
Name = "front"
Redirect { Service = "api", Peer = "bank" }
EOF
proconsul services add web -port 3000 -upstream api.bank.peer:5000 -upstream front:5001"""
ENTRIES = """for kind in mesh exported-services service-intentions; do
proconsul config list -kind $kind; done"""


def test_two_clusters_with_one_open_port_share_a_service(tmp_path: Path, packages: Path) -> None:
    peers.namespaces()
    steps = steps_of("how-to/peering.md")
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as machines:
        install(machines, packages)
        bank, shop = machines
        for machine in machines:
            machine.types("proconsul setup -role server -role gateway", SLOW_S)
        bank.types(API, SLOW_S)
        shop.types(f"TOKEN={bank.types(steps['token'])}")
        shop.types(steps["establish"], SLOW_S)
        bank.types(steps["export"])
        add, call = steps["call"].splitlines()
        assert "web reaches api.bank.peer at 127.0.0.1:5000" in shop.types(add, SLOW_S)
        until_seen(shop, call, "^hello from bank$")
        shop.types(REDIRECT, SLOW_S)
        until_seen(shop, "curl -s localhost:5001", "^hello from bank$")
        shown, _ = shop.tries("proconsul status", SLOW_S)
        assert shown.count("if the intentions of bank allow it") == 2, shown
        for machine, peer in ((bank, "shop"), (shop, "bank")):
            until_seen(machine, f"{steps['status']}echo status $?", f"{peer}.*status 0$")
        bank.types("kill $(cat api.pid)")
        until_seen(shop, "proconsul status", "no healthy instance is imported", SLOW_S)
        bank.types(SERVE)
        until_seen(shop, call, "^hello from bank$", SLOW_S)
        bank.types(steps["unexport"])
        until_seen(shop, f"{call} || echo refused", "^refused$")
        bank.types(steps["export"])
        until_seen(shop, call, "^hello from bank$", SLOW_S)
        assert bank.types(ENTRIES).split() == ["mesh", "default", "api"]
        bank.types(steps["delete"], SLOW_S)
        until_seen(shop, "proconsul peering list", "TERMINATED")
        until_seen(shop, f"{call} || echo refused", "^refused$")
        shop.types(steps["delete"].replace("shop", "bank"), SLOW_S)
        assert [machine.types(ENTRIES) for machine in machines] == ["", ""]
