"""docs/how-to/snapshots.md, word for word: a schedule, a restore, and the loss of all but a snapshot."""

import re
from pathlib import Path

import pytest

from tests.e2e.bare_machines import SLOW_S, install, packages, steps_of
from tests.e2e.typed_machines import some_machines, until_seen
from tests.support import peers

__all__ = ["packages"]

pytestmark = [pytest.mark.peer, pytest.mark.timeout(800), pytest.mark.nightly]


def test_a_datacenter_is_rebuilt_from_a_snapshot_alone(tmp_path: Path, packages: Path) -> None:
    peers.namespaces()
    steps = steps_of("tutorials/install.md") | steps_of("how-to/snapshots.md")
    with some_machines(tmp_path, (1, 2, 3)) as machines:
        install(machines, packages)
        old, new, second = machines
        old.types("proconsul setup -node s1 -snapshots=false", SLOW_S)
        old.types("proconsul tls ca rotate && proconsul kv put kept yes", SLOW_S)
        old.types(steps["directory"], SLOW_S)
        until_seen(old, steps["status"], "ago")
        old.types(f"SNAPSHOT={old.types(steps['list']).split()[-1]}; proconsul kv put kept no")
        old.types(steps["restore"], SLOW_S)
        assert old.types("proconsul kv get kept") == "yes"
        old.types("cp $SNAPSHOT /mnt/machines/last.snap; systemctl stop proconsul", SLOW_S)

        new.types("SNAPSHOT=/mnt/machines/last.snap")
        rebuild = "proconsul setup -node s1 -from-snapshot $SNAPSHOT"
        assert "-datacenter dc1" in new.tries(f"{rebuild} -datacenter dc2", SLOW_S)[0]
        new.types(rebuild, SLOW_S)
        new.types("export CONSUL_HTTP_TOKEN=$(cat /etc/proconsul/tokens/management)")
        assert new.types("proconsul kv get kept") == "yes"
        (line,) = re.findall(r"proconsul1_\S+", new.types(steps["invite_servers"]))
        second.types(f"proconsul setup -node s2 -join {line}", SLOW_S)
        new.types("proconsul tls ca rotate", SLOW_S)
        until_seen(new, "dig @127.0.0.1 -p 8600 +short s1.node.consul", new.address)
        until_seen(new, "proconsul operator raft list-peers", r"( true .*){2}")
