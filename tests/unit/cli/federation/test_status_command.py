"""`federation status` against an agent that responds with a given report."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from proconsul.cli.main import main
from tests.support.federation_support import closed_port

REPORT: dict[str, Any] = {
    "Datacenter": "dc2",
    "PrimaryDatacenter": "dc1",
    "Node": "s1",
    "Leader": True,
    "Healthy": False,
    "Route": "dialling the primary datacenter through our local mesh gateways",
    "Replication": {
        "Running": True,
        "LastSuccess": None,
        "LastFailure": "2024-01-01T00:00:00Z",
        "LastError": "Permission denied",
        "FailuresInARow": 4,
        "RemoteIndex": 0,
        "LagStates": 0,
        "LagIndexes": 0,
    },
    "Certificates": [
        {
            "Use": use, "Subject": f"CN={use}", "ValidUntil": "2026-01-02T03:04:05Z",
            "EndsSoon": use == "agent TLS", "Problem": {"Remedy": "renew it"},
        }
        for use in ("agent TLS", "mesh root CA")
    ],
    "Datacenters": [
        {
            "Datacenter": "dc1",
            "Primary": True,
            "Local": False,
            "Reachable": False,
            "RoundTripMS": None,
            "Leader": "",
            "AliveServers": 1,
            "FailedServers": 1,
            "FederationState": None,
            "UnusableGateways": [{"Address": "10.2.0.3:8443", "Reason": "critical check 'x'"}],
        },
    ],
    "Probes": [
        {
            "Datacenter": "dc1", "Kind": "server", "Node": "s1", "Address": "10.0.0.1:8300",
            "Status": "alive", "FailedHop": "TLS",
        },
        {
            "Datacenter": "dc1", "Kind": "gateway", "Address": "10.2.0.1:8443", "Source": "catalog",
            "LastDial": "ok", "RoundTripMS": 1.25,
        },
        {
            "Datacenter": "dc1", "Kind": "gateway", "Address": "10.2.0.2:8443", "Source": "configured",
            "LastDial": "failed", "FailedHop": "dial",
        },
    ],
    "Findings": [
        {
            "Datacenter": "dc1", "FoundBy": "call", "Severity": "critical", "Hop": "TLS", "Part": "TLS",
            "Cause": "certificate-lacks-name", "Reason": "certificate is not valid",
            "Remedy": "issue another", "NeededName": "s1.server.dc1.consul",
            "OfferedNames": ["server.dc1.consul"],
        },
        {
            "Datacenter": "dc1", "FoundBy": "server", "Target": "s1", "IsDetail": True, "Cause": "x",
            "Reason": "certificate is not valid",
        },
        {
            "Datacenter": "dc1", "FoundBy": "gateway", "Target": "10.2.0.2:8443", "IsDetail": True,
            "Hop": "dial", "Cause": "y", "Reason": "connection refused", "Remedy": "start it",
        },
        {"Datacenter": "dc2", "FoundBy": "own-server", "Cause": "z", "Remedy": "renew it"},
    ],
}  # fmt: skip


@contextmanager
def agent(report: Any, status: int = 200) -> Iterator[str]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            assert self.path == "/v1/internal/federation-status"
            body = json.dumps(report).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            return

    server = HTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield f"127.0.0.1:{server.server_address[1]}"
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


def status(address: str, *flags: str) -> int:
    return main(["federation", "status", "-http-addr", address, *flags])


def test_the_table_and_what_explains_it(capsys: pytest.CaptureFixture[str]) -> None:
    with agent(REPORT) as address:
        assert status(address) == 1
    text = capsys.readouterr().out
    assert "Seen from s1 in dc2 (secondary, leader)" in text
    row = next(line for line in text.splitlines() if line.startswith("dc1 (primary)"))
    assert row.split() == [
        "dc1", "(primary)", "NO", "-", "-", "1", "alive,", "1", "failed", "1", "of", "1", "work",
        "TLS",
    ]  # fmt: skip
    for part in (
        "TLS fails (certificate-lacks-name): certificate is not valid",
        "needed name:   s1.server.dc1.consul",
        "offered names: server.dc1.consul",
        "what to do: issue another",
        "gateway 10.2.0.2:8443  configured  dial failed  last dial failed",
        "connection refused",
        "10.2.0.3:8443 is not used: critical check 'x'",
        "last success never, failures in a row 4",
        "Certificate of agent TLS ends at 2026-01-02T03:04:05Z",
        "what to do: renew it",
    ):
        assert part in text
    assert "mesh root CA" not in text, "of those that live on nothing is said"
    assert text.count("certificate is not valid") == 1, "said once"


def test_a_gateway_works_although_the_servers_behind_it_are_stopped(
    capsys: pytest.CaptureFixture[str],
) -> None:
    finding = {**REPORT["Findings"][2], "Cause": "remote-servers-unreachable"}
    with agent({**REPORT, "Probes": REPORT["Probes"][2:], "Findings": [finding]}) as address:
        assert status(address) == 1
    text = capsys.readouterr().out
    assert " 1 of 1 work " in text
    assert "gateway 10.2.0.2:8443  configured  leads to no server" in text


def test_a_server_that_responds_is_alive_before_gossip_knows_it(
    capsys: pytest.CaptureFixture[str],
) -> None:
    server = {"Datacenter": "dc1", "Kind": "server", "Node": "s2", "Status": "failed"}
    with agent({**REPORT, "Probes": [server]}) as address:
        status(address)
    assert " 2 alive  " in capsys.readouterr().out


def test_json_is_the_report_as_it_is(capsys: pytest.CaptureFixture[str]) -> None:
    healthy = {**REPORT, "Healthy": True, "Replication": None, "Datacenters": [], "Findings": []}
    with agent(healthy) as address:
        assert status(address, "-format=json") == 0
        assert json.loads(capsys.readouterr().out) == healthy
        assert status(address) == 0


def test_a_follower_names_the_leader_as_the_server_to_query(
    capsys: pytest.CaptureFixture[str],
) -> None:
    replication = {**REPORT["Replication"], "Running": False}
    with agent({**REPORT, "Leader": False, "Replication": replication}) as address:
        assert status(address) == 1
    assert "runs on the leader" in capsys.readouterr().out


def test_statuses_of_failure(capsys: pytest.CaptureFixture[str]) -> None:
    with agent("no", 403) as address:
        assert status(address) == 2
    assert "Unexpected response code: 403" in capsys.readouterr().err
    host, port = closed_port()
    assert status(f"{host}:{port}") == 2
    assert status("127.0.0.1:1", "-nope") == 2
    assert main(["federation", "status", "-h"]) == 0
    assert "-format json" in capsys.readouterr().out


def test_a_newer_agent_may_add_fields_but_not_change_them(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with agent({**REPORT, "Later": 1}) as address:
        assert status(address, "-format=json") == 1
    assert json.loads(capsys.readouterr().out)["Later"] == 1
    with agent({**REPORT, "Healthy": "partly"}) as address:
        assert status(address) == 2
    assert "use the agent's version of proconsul" in capsys.readouterr().err
