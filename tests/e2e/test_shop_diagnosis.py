"""What a hub says about a shop behind NAT, compared with what real calls do."""

import json
import re
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S
from tests.e2e.nat_sites import TILL, nat_sites
from tests.e2e.setup_federation import GET, Node

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.nightly]

DIAL = "echo | timeout 10 proconsul connect dial -service office till.shop1 | grep shop1"
ORDER = "timeout 3 head -1 < /dev/tcp/127.0.0.1/5000 | grep dc1"


def _add_service(node: Node, arguments: str) -> None:
    node.run(f"{TILL} {node.datacenter} > application.log 2>&1 &")
    output = node.until(f"proconsul services add -dir own -port 8080 {arguments}")
    (command,) = re.findall(r"connect envoy .*", output)
    node.run(f"(unset CONSUL_HTTP_TOKEN; proconsul {command} >> sidecars.log 2>&1 &)")


def _failing(node: Node, command: str) -> str:
    output, status = node.shell.tries(f"proconsul {command}", SLOW_S)
    assert status == 1, output
    return output


def test_a_stopped_agent_and_the_loss_of_the_only_gateway_are_reported_truly(
    tmp_path: Path,
) -> None:
    with nat_sites(tmp_path, "shop1") as (hub, (shop,)):
        shop.join(hub, "-branch -outbound-only -service till")
        hub.run("proconsul intention create dc:dc1/office till")
        hub.run("proconsul intention create branches:till orders")
        _add_service(hub, "orders")
        _add_service(shop, "till -upstream orders.dc1:5000")
        hub.until(DIAL)
        shop.until(ORDER)
        hub.until("proconsul federation status")
        _stop_the_agent_of_the_shop(hub, shop)
        _lose_the_gateway_of_the_hub(hub, shop)


def _stop_the_agent_of_the_shop(hub: Node, shop: Node) -> None:
    shop.stop("agent")
    for view in (f"{GET}/internal/federation/metrics", "proconsul federation history shop1"):
        hub.until(f"{view} | grep remote-servers-unreachable")
    hub.run(DIAL)
    for command in ("status -dir own", "federation status shop1", "federation status -matrix"):
        output = _failing(hub, command)
        assert "listens, but no server answers" in output
        assert "power" not in output
    output = _failing(hub, "federation status")
    assert re.search(r"shop1 .* NO .* 1 of 1 work", output)
    assert "calls may still work" in output
    shop.start("agent")
    hub.until("proconsul federation status")
    shop.until(ORDER)


def _lose_the_gateway_of_the_hub(hub: Node, shop: Node) -> None:
    prediction = json.loads(_failing(hub, "federation what-if -gateway dc1/s1 -format json"))
    assert [(row["Destination"], row["Outcome"]) for row in prediction["Routes"]] == [
        ("orders", "nowhere")
    ]
    lost = {(row["From"], row["To"]) for row in prediction["Links"] if not row["After"]}
    assert lost == {("dc1", "shop1"), ("shop1", "dc1")}
    assert not prediction["Quorums"]

    hub.stop("connect")
    for node, call, other in ((hub, DIAL, "shop1"), (shop, ORDER, "dc1")):
        node.run(f"! {call}")
        node.run(f"! proconsul kv put -datacenter {other} price 1")
        node.run("proconsul kv put price 1")
    assert "Cause: gateway of dc1 (cuts dc1 to shop1)" in _failing(hub, "federation status")
