"""A site whose service runs behind NAT in a branch, while another branch has a namesake.

See docs/design/calls.md.
"""

import re
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, STAND_INS
from tests.e2e.nat_sites import nat_sites
from tests.e2e.setup_federation import Node
from tests.e2e.test_outbound_only import _add_service
from tests.support.certs import TestAuthority

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(900)]

CHAIN = "curl -fsS -H X-Consul-Token:$CONSUL_HTTP_TOKEN localhost:8500/v1/discovery-chain/web"


def _add_edge(hub: Node) -> None:
    output = hub.run("proconsul setup -dir own -role edge")
    hub.stop("agent", signal="TERM")
    hub.start("agent")
    (command,) = re.findall(r"connect envoy -gateway=api .*", output)
    hub.run(f"(unset CONSUL_HTTP_TOKEN; proconsul {command} >> edge.log 2>&1 &)")
    hub.until("proconsul status -dir own", "Service edge +healthy")


def test_only_the_named_branch_serves_the_site_through_its_tunnel(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).issue("shop", ["shop.example.com"])
    publish = "proconsul services publish web -host shop.example.com"
    with_files = f"{publish} -cert-file {files.certificate} -key-file {files.key}"
    curl = (
        f"curl -sS -m 20 --noproxy '*' --cacert {files.ca} --resolve shop.example.com:443:10.9.0.1"
        " https://shop.example.com/"
    )
    with nat_sites(tmp_path, "shop1", "shop2") as (hub, (shop, hostile)):
        _add_edge(hub)
        for site, options in ((shop, "-service web"), (hostile, "")):
            site.join(hub, f"-branch -outbound-only {options}")
            site.run(f"hostname {site.datacenter}; {STAND_INS}/traffic serve 8080 > web.log 2>&1 &")
            _add_service(site, "web -port 8080")
            hub.until(f"proconsul catalog services -datacenter {site.datacenter}", "web-sidecar")
        assert (
            "cannot have an edge"
            in shop.shell.tries("proconsul setup -dir own -role edge", SLOW_S)[0]
        )
        assert "is a branch" in hostile.shell.tries(with_files, SLOW_S)[0]
        assert (
            "Only branches list a service web: shop1, shop2"
            in hub.shell.tries(with_files, SLOW_S)[0]
        )

        assert "works at s1" in hub.run(f"{with_files} -datacenter shop1")
        assert hub.run(f"{curl}[1-20]") == "shop1:8080" * 20
        status, _ = hub.shell.tries("proconsul status -dir own", SLOW_S)
        assert re.search("API gateway edge +1 of 1 healthy.* https://shop.example.com", status)
        assert not re.search("(?m)^[!~] +(backend|api-gateway|API gateways) ", status), status
        assert "web in shop1" in hub.run("proconsul mesh why https://shop.example.com/")
        assert "shop" not in hub.run(CHAIN)
        assert not shop.run("proconsul config list -kind inline-certificate")
        shop.run("proconsul maint -enable -service web")
        hub.until(curl, "no healthy upstream")
        status, _ = hub.shell.tries("proconsul status -dir own", SLOW_S)
        assert re.search("! +backend .*maintenance", status), status
        assert "shop2" not in hub.run(f"{curl}[1-20]")
        assert "does not work yet" in hub.shell.tries(f"{publish} -wait 1s", SLOW_S)[0]

        # The namesake does work once the centre grants it the name.
        hub.run("proconsul machines grant -branch shop2 web")
        hub.until("proconsul config read -kind service-failover -name web", "shop2")
        hub.run(f"{publish} -datacenter '*'")
        assert hub.run(curl) == "shop2:8080"
        hub.run("proconsul services unpublish web")
        assert not hub.run("proconsul config list -kind service-resolver")
