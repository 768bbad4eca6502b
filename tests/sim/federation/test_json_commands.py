"""Our own commands give their results as JSON, also those that change something."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.support.simulation.federation import Federation

pytestmark = pytest.mark.slow


@starts_from(two_datacenters)
def test_scripts_can_read_the_result_of_each_command(federation: Federation) -> None:
    s1 = federation["s1"]

    def result(command: str) -> Any:
        """The simulation merges both streams, so this skips the messages around the document."""
        output = s1.try_run(f"{command} -format json").output
        (start,) = re.finditer(r"(?m)^[{[]", output)
        return json.JSONDecoder().raw_decode(output, start.start())[0]

    invitation = result("federation invite -role client dc1")
    assert invitation["Line"].startswith("proconsul")
    assert invitation["ID"] in [row["ID"] for row in result("federation invitations")]
    assert result(f"federation revoke {invitation['ID']}") == {"ID": invitation["ID"]}
    assert result("machines grant dc1/s1 web api") == {"Node": "dc1/s1", "Services": ["api", "web"]}
    assert result("machines withdraw dc1/s1 web")["Services"] == ["api"]
    assert result("intention disconnect web api") == {"Source": "web", "Destination": "api"}
    assert result("services unpublish web")["Changes"] == []
    assert result("federation promote -dry-run dc2")["Target"] == "dc2"
    assert result("federation conflicts") == []
    assert result("federation relays dc1")["Relays"] == ["dc1"]
    assert result("federation site -spoke dc2")[0]["Route"] == "spoke"
    assert result("federation status")["Datacenter"] == "dc1"
    assert result("federation status -matrix")["Links"]
    assert result("mesh why dc:dc1 dc:dc2")["Verdict"] == "works"
    assert result("mesh scrape-config")["scrape_configs"][0]["job_name"] == "proconsul-mesh"
    assert result("tls ca status")["Phase"] == "stable"
    assert len(result("tls ca rotate -detach")["Roots"]) == 2
