"""Real Terraform writes intentions for single sites, and real Envoys in two branches enforce them."""

from pathlib import Path

import pytest

from tests.e2e.nat_sites import TILL, nat_sites
from tests.interop.terraform_support import FILES
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly, pytest.mark.timeout(1200)]


def _call(caller: str, site: str) -> str:
    return f"proconsul connect dial -service {caller} plc.{site} < /dev/null"


def test_a_rule_for_one_site_does_not_open_another(tmp_path: Path) -> None:
    terraform = f"CHECKPOINT_DISABLE=1 TF_CLI_ARGS=-no-color {peers.terraform()}"
    with nat_sites(tmp_path, "shop1", "shop2") as (hub, sites):
        for site in sites:
            site.join(hub, "-branch -outbound-only -service plc")
            site.run(f"{TILL} 'plc of {site.datacenter}' > plc.log 2>&1 &")
            site.add_service("plc -port 8080")
        hub.run("proconsul intention create dc:dc1/admin '*'")
        hub.run(f"cp {FILES}/provider.tf {FILES}/sites.tf .")
        hub.run(f"{terraform} init -plugin-dir={peers.terraform_plugins()}")
        hub.run(f"{terraform} apply -auto-approve")
        hub.run(f"{terraform} plan -detailed-exitcode")

        for caller, allowed, denied in (
            ("contractor", "shop1", "shop2"),
            ("vendor", "shop2", "shop1"),
        ):
            hub.until(_call(caller, allowed), f"plc of {allowed}")
            hub.until(_call("admin", denied), f"plc of {denied}")
            assert "plc of" not in hub.run(f"! {_call(caller, denied)}")

        hub.run(f"{terraform} destroy -auto-approve")
        hub.until(f"! {_call('contractor', 'shop1')}")
        hub.until(_call("admin", "shop1"), "plc of shop1")
        assert len(hub.run("proconsul intention list").splitlines()) == 2
