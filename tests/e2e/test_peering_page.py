"""docs/how-to/peering.md, word for word, on two machines that `proconsul setup` has made."""

from __future__ import annotations

from pathlib import Path

import pytest

from proconsul.testing import peers
from tests.e2e.bare_machines import SLOW_S, install, packages, steps_of
from tests.e2e.typed_machines import only_gateways, some_machines, until_seen

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(600)]

API = """mkdir www && echo "hello from bank" > www/index.html
(python3 -m http.server -b 127.0.0.1 -d www 8080 > api.log 2>&1 &)
proconsul services add api -port 8080"""


def test_two_clusters_with_one_open_port_share_a_service(tmp_path: Path, packages: Path) -> None:
    peers.namespaces()
    steps = steps_of("how-to/peering.md")
    with some_machines(tmp_path, (1, 2), only_gateways((1,), (2,))) as machines:
        install(machines, packages)
        bank, shop = machines
        for machine in machines:
            machine.types("proconsul setup -role server -role gateway", SLOW_S)
            machine.types(steps["gateways"])
        bank.types(API, SLOW_S)
        shop.types(f"TOKEN={bank.types(steps['token'])}")
        shop.types(steps["establish"], SLOW_S)
        bank.types(steps["export"])
        add, call = steps["call"].splitlines()
        assert "web reaches api.bank.peer at 127.0.0.1:5000" in shop.types(add, SLOW_S)
        until_seen(shop, call, "^hello from bank$")
        assert "if the intentions of bank allow it" in shop.tries("proconsul status", SLOW_S)[0]
        for machine, peer in ((bank, "shop"), (shop, "bank")):
            until_seen(machine, f"{steps['status']}echo status $?", f"{peer}.*status 0$")
        bank.types(steps["delete"])
        until_seen(shop, "proconsul peering list", "TERMINATED")
        until_seen(shop, f"{call} || echo refused", "^refused$")
