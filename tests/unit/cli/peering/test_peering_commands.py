"""The commands for peers send the right requests, and print nothing that controls a terminal."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from proconsul.cli.main import main
from tests.unit.cli.cli_support import Agent, fake_agent

type Output = pytest.CaptureFixture[str]
ENTRY = "/v1/config/exported-services/default"
EVIL = "evil\x1b[2J\x9b\r"


@pytest.fixture
def agent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Agent]:
    with fake_agent(monkeypatch) as agent:
        yield agent


def test_a_token_is_read_from_a_file_and_sent_to_the_chosen_datacenter(
    agent: Agent, tmp_path: Path
) -> None:
    (file := tmp_path / "token").write_text("abc\n")
    agent.responses["/v1/peering/acme"] = 200, {"State": "ACTIVE"}
    line = f"peering establish -name acme -peering-token @{file} -meta a=b -datacenter dc2"
    assert main(line.split()) == 0
    ((_, target, body, _),) = (request for request in agent.requests if request[0] != "GET")
    assert target == "/v1/peering/establish?dc=dc2"
    assert json.loads(body) == {"PeerName": "acme", "PeeringToken": "abc", "Meta": {"a": "b"}}


@pytest.mark.parametrize(
    ("names", "advice"),
    [
        ("peer:acme api", "must look like peer:PEER/SERVICE"),
        ("peer:/web api", "must look like peer:PEER/SERVICE"),
        ("web peer:acme/api", "Only the intentions of acme decide"),
    ],
)
def test_an_intention_needs_the_whole_name_of_a_peer_and_only_as_its_source(
    agent: Agent, capsys: Output, names: str, advice: str
) -> None:
    assert main(["intention", "create", "-deny", *names.split()]) == 1
    assert advice in capsys.readouterr().err
    assert not agent.requests


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("create peer:other/web api", "changed meanwhile"),
        ("create peer:ACME/web api", "exists already"),
        ("create -meta a=b peer:other/web api", "cannot have metadata"),
        ("create peer:other/team/web api", "need Consul Enterprise"),
        ("delete peer:other/web api", "does not exist"),
        ("delete peer:acme/web api", "would lose its JWT"),
    ],
)
def test_an_intention_for_a_peer_is_not_written_if_something_would_be_lost(
    agent: Agent, capsys: Output, line: str, error: str
) -> None:
    source = {"Name": "web", "Peer": "acme", "Action": "allow"}
    jwt = {"Providers": [{"Name": "p"}]}
    agent.responses = {
        "/v1/acl/replication": (401, "ACL support disabled"),
        "/v1/agent/self": (403, "Permission denied"),
        "/v1/config/service-intentions/api": (
            200,
            {"Sources": [source], "JWT": jwt, "ModifyIndex": 7},
        ),
        "/v1/config": (200, False),
        "/v1/internal/config/review": (404, ""),
    }
    assert main(["intention", *line.split()]) == 1
    assert error in capsys.readouterr().err
    writes = [target for method, target, _, _ in agent.requests if method in ("PUT", "DELETE")]
    assert writes == (["/v1/config?cas=7"] if error == "changed meanwhile" else [])


def test_an_export_keeps_the_other_consumers_and_detects_a_concurrent_change(
    agent: Agent, capsys: Output
) -> None:
    db, web = ({"Name": name, "Consumers": [{"Peer": "a"}]} for name in ("db", "web"))
    agent.responses[ENTRY] = 200, {"Services": [db, web], "ModifyIndex": 7}
    agent.responses["/v1/config"] = 200, False
    assert main(["services", "export", "-name", "web", "-consumer-peers", "b,a,b"]) == 1
    _, target, body, _ = agent.requests[-1]
    assert target == "/v1/config?cas=7"
    assert json.loads(body)["Services"] == [db, web | {"Consumers": [{"Peer": "a"}, {"Peer": "b"}]}]
    assert "changed during update" in capsys.readouterr().err


@pytest.mark.parametrize(
    "line",
    [
        "peering read -name a",
        "peering read -name a -format json",
        "peering list",
        "peering exported-services -name a",
        "peering establish -name a -peering-token t",
        "services imported-services",
    ],
)
def test_the_strings_of_a_peer_cannot_control_the_terminal(
    agent: Agent, capsys: Output, line: str
) -> None:
    status = dict.fromkeys(("LastHeartbeat", "LastSend", "LastReceive", "ImportedServices"))
    peering = {
        "Name": "a", "State": "ACTIVE", "Meta": {"k": EVIL}, "PeerServerName": EVIL, "CreateIndex": 1,
        "PeerServerAddresses": [EVIL], "StreamStatus": status | {"ExportedServices": [EVIL]},
        "ModifyIndex": 1,
    }  # fmt: skip
    agent.responses = {
        "/v1/peering/a": (200, peering),
        "/v1/peerings": (200, [peering]),
        "/v1/peering/establish": (500, EVIL),
        "/v1/imported-services": (200, [{"Service": EVIL, "SourcePeer": "a"}]),
    }
    main(line.split())
    printed = "".join(capsys.readouterr()).replace("\n", "")
    assert "evil" in printed
    assert printed.isprintable()


@pytest.mark.parametrize(
    ("response", "is_deleted"),
    [
        ((200, [{"Name": "acme", "State": "TERMINATED"}]), True),
        ((501, "upgrade them first"), True),
        ((500, "peering must be enabled to use this endpoint"), True),
        ((500, "No path to datacenter"), False),
        ((403, "Permission denied"), False),
    ],
)
def test_purging_deletes_an_intention_only_if_no_datacenter_can_be_using_it(
    agent: Agent, response: tuple[int, object], is_deleted: bool
) -> None:
    intention = {"SourcePeer": "acme", "SourceName": "web", "DestinationName": "api"}
    intentions = "/v1/config/service-intentions/api"
    agent.responses = {
        ENTRY: (200, {"Services": [{"Name": "api", "Consumers": [{"Peer": "acme"}]}]}),
        intentions: (200, {"Sources": [{"Name": "web", "Peer": "acme"}], "ModifyIndex": 7}),
        "/v1/acl/replication": (200, {"SourceDatacenter": "dc1"}),
        "/v1/catalog/datacenters": (200, ["dc2"]),
        "/v1/config/mesh/mesh": (404, ""),
        "/v1/connect/intentions": (200, [intention]),
        "/v1/internal/federation-states": (200, []),
        "/v1/peerings": response,
    }
    assert main(["peering", "delete", "-name", "acme", "-purge"]) == (0 if is_deleted else 1)
    deleted = [
        path.partition("?")[0] for method, path, _, _ in agent.requests if method == "DELETE"
    ]
    assert deleted == ["/v1/peering/acme", ENTRY, *([intentions] if is_deleted else [])]
