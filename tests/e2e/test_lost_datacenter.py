"""A primary is set up from a snapshot beside its survivors, with real processes and Envoys."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.setup_federation import setup_federation

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(400)]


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

        assert not s1.set_up("-from-snapshot last.snap")
        federation.assert_whole()
        assert s1.run("proconsul kv get kept") == "yes"
        s1.run("grep -qF $NEW own/data/serf/local.keyring")
