"""What the reports of whole agents say about outbound-only and often-offline sites."""

import json
import re

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.simulation.federation import Federation
from tests.support.status_json import route_in

pytestmark = pytest.mark.nightly

LIMITS = (
    "federation.status.collector.SLOTS",
    "federation.status.endpoints.STATUS_CONCURRENCY",
    "diagnostics.inventory.collector.ASKED_SPOKES_MAX",
    "cli.federation.status.TABULATED_MAX",
    "cli.federation.matrix.TABULATED_MAX",
)
"""If they are 1, three datacenters are treated like hundreds."""


@starts_from(only_primary)
def test_only_a_site_that_should_be_there_is_missed(federation: Federation) -> None:
    s1 = federation["s1"]
    (shop,) = federation.add_outbound_only("dc2", t1="server,gateway")
    (ship,) = federation.add_outbound_only("dc3", "-branch -often-offline", u1="server,gateway")
    for machine in (s1, shop, ship):
        assert "offline" not in federation.until(machine.status).output
    federation.sleep(12)
    with pytest.MonkeyPatch.context() as patch:
        for name in LIMITS:
            patch.setattr(f"proconsul.{name}", 1)
        assert "via dc1" in shop.run("federation status -matrix -all")
        assert re.search(r"relay +dc1 +works", s1.run("mesh why dc:dc2 dc:dc3"))
        loss = json.loads(s1.try_run("federation what-if -format json -link dc1/dc3").output)
        assert ("dc2", "dc3") in {(link["From"], link["To"]) for link in loss["Links"]}

        federation.cut_link("dc1", "dc3")
        federation.sleep(30)
        started = federation.now
        assert re.search(r"dc3 .* offline .* last contact 2", s1.run("federation status"))
        assert federation.now - started < 3
        for machine in (s1, shop):
            assert re.search(r"offline +1 +dc3", machine.run("federation status -matrix"))
        assert not s1.try_run("mesh why dc:dc1 dc:dc3")
    (site,) = s1.get("/v1/internal/federation/history?site=dc3")["Sites"]
    assert [row["Cause"] for row in site["Entries"] if row["End"] == "ongoing"] == ["offline"]
    assert [gap["Cause"] for gap in s1.get("/v1/internal/certificates")["Gaps"]] == ["offline"]
    assert s1.get("/v1/internal/federation/services")["Datacenters"][2]["Status"] == "offline"
    assert "datacenter-offline" in json.dumps(s1.get("/v1/operator/machines?contacts"))

    federation.heal()
    federation.until(lambda: "offline" not in s1.run("federation status"))
    ship.stop("agent")
    federation.cut_link("dc1", "dc2")
    federation.sleep(20)
    report = s1.get("/v1/internal/federation-status")
    rows = [route_in(report, row["Datacenter"]) for row in report["Datacenters"]]
    assert [row.get("Cause") for row in rows] == [None, "site-silent", "remote-servers-unreachable"]
