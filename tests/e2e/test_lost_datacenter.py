"""A primary is set up from a snapshot beside its survivors, with real processes and Envoys."""

import json
import time
from pathlib import Path

import pytest

from tests.e2e.setup_federation import CALL, GET, setup_federation

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400), pytest.mark.ci]


@pytest.mark.nightly
def test_a_primary_that_lost_its_disk_returns_to_its_client_and_its_secondary(
    tmp_path: Path,
) -> None:
    both = "server,gateway"
    with setup_federation(tmp_path, {"s1": both, "c1": "client"}, {"t1": both}) as federation:
        s1 = federation.first
        s1.run("proconsul kv put kept yes && proconsul snapshot save last.snap")
        s1.run("OLD=$(grep -o '[^\"]*=' own/data/serf/local.keyring) NEW=$(proconsul keygen)")
        for option in ("-install $NEW", "-use $NEW", "-remove $OLD"):
            s1.until(f"proconsul keyring {option}")
        s1.stop()
        s1.run("rm -r own")

        assert not s1.set_up("-from-snapshot last.snap -access=restore")
        federation.assert_whole()
        assert s1.run("proconsul kv get kept") == "yes"
        s1.run("grep -qF $NEW own/data/serf/local.keyring")


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_a_rebuild_from_before_two_rotations_of_the_mesh_costs_no_call(tmp_path: Path) -> None:
    """Cross-signing would hide the loss of a single root."""
    dc1 = {"s1": "server", "gw1": "gateway"}
    dc2 = {"t1": "server,gateway"}
    with setup_federation(tmp_path, dc1, dc2) as federation:
        s1 = federation.first
        web = federation.web
        s1.run("proconsul snapshot save last.snap")
        for bits in (384, 256):
            key = {"PrivateKeyType": "ec", "PrivateKeyBits": bits}
            config = json.dumps({"Provider": "consul", "Config": key})
            s1.run(f"{GET}/connect/ca/configuration -f -X PUT -d '{config}'")
        time.sleep(35)  # agents renew their leaves within 30 s
        web.run(f"(until [ -e over ]; do {CALL}; sleep 0.2; done > calls.log 2>&1 &)")

        s1.stop()
        s1.run("rm -r own")
        assert not s1.set_up("-from-snapshot last.snap -access=restore")
        s1.wait_until_ready()
        time.sleep(45)  # the handover to the next root, and the renewals

        calls = web.run("touch over; cat calls.log").splitlines()
        print(f"[measured] {calls.count('hello from dc2')} of {len(calls)} calls succeeded")
        assert set(calls) == {"hello from dc2"}
        assert s1.run(f"{GET}/connect/ca/roots; echo").count('"RootCert"') == 4
