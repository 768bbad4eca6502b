"""`rtt` finds the coordinates of two nodes."""

import pytest

from proconsul.cli.main import main
from tests.unit.cli.cli_support import fake_agent


@pytest.mark.parametrize("arguments", ["wEB dB", "-wan wEB.dc1 dB.dc1"])
def test_node_names_match_in_any_case(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], arguments: str
) -> None:
    """Consul #12444."""
    rows = [
        {
            "Node": node,
            "Segment": "",
            "Coord": {"Vec": [place], "Error": 0, "Adjustment": 0, "Height": 0},
        }
        for node, place in (("Web", 0.0), ("Db", 0.25))
    ]
    responses = {
        "/v1/coordinate/nodes": rows,
        "/v1/coordinate/datacenters": [{"Datacenter": "dc1", "AreaID": "wan", "Coordinates": rows}],
    }
    with fake_agent(monkeypatch) as agent:
        agent.responses = {path: (200, body) for path, body in responses.items()}
        assert main(["rtt", *arguments.split()]) == 0
    assert "rtt: 250.000 ms" in capsys.readouterr().out
