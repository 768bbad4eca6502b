"""Commands work with an entry that has its sites in the names, and with files in either spelling."""

import json
from pathlib import Path

from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation

NAMED = {"Name": "dc:dc2/plc from dc:dc1/contractor", "Action": "allow"}
WITH_FIELDS = NAMED | {"Name": "contractor", "Datacenter": "dc1", "DestinationDatacenter": "dc2"}


@starts_from(hub_and_branch)
def test_commands_keep_the_names_and_a_branch_enforces_them(
    federation: Federation, tmp_path: Path
) -> None:
    s1 = federation["s1"]
    file = tmp_path / "plc.json"

    def save(source: dict[str, str]) -> None:
        file.write_text(
            json.dumps({"Kind": "service-intentions", "Name": "plc", "Sources": [source]})
        )

    def names() -> list[str]:
        read = json.loads(s1.run("config read -kind service-intentions -name plc"))
        assert "Meta" not in read
        return [source["Name"] for source in read["Sources"]]

    save(NAMED)
    s1.run(f"config apply {tmp_path}")
    assert names() == [NAMED["Name"]]
    assert not s1.try_run("intention check dc:dc1/contractor dc:dc1/plc")
    federation.until(lambda: federation["t1"].try_run("intention check dc:dc1/contractor plc"))
    for source in (WITH_FIELDS, NAMED):
        save(source)
        s1.run(f"config diff {tmp_path}")  # It fails if there is a difference.
    s1.run(f"config write {file}")

    s1.run("intention create branches:till dc:dc1/plc")
    assert names() == [NAMED["Name"], "dc:dc1/plc from branches:till"]
    s1.run("intention delete dc:dc1/contractor dc:dc2/plc")
    assert names() == ["dc:dc1/plc from branches:till"]
