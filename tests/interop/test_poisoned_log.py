"""Requests that once stopped servers or split their replicas, and the recovery from such accidents."""

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from proconsul.raft.core.types import RaftOutput
from proconsul.raft.store import LmdbStore
from proconsul.wire.msgpack import pack
from proconsul.wire.raft import Entry, LogType, decode_entry
from tests.interop.agent_support import (
    OURS,
    STEADY,
    THEIRS,
    AgentProcess,
    Agents,
    needs_consul,
    ready,
    until,
)
from tests.interop.quorum_support import MixedQuorum, insist
from tests.interop.replica_support import assert_equal_replicas, mixed_pair

pytestmark = [*needs_consul, pytest.mark.ci]
NODE = {"Node": "n", "Address": "127.0.0.9"}
WEB = {"Service": "web"}


class Quorum(NamedTuple):
    leader: AgentProcess
    ours: AgentProcess
    theirs: AgentProcess
    web_token: str

    def register(self, **fields: Any) -> tuple[int, bytes]:
        """Registers with the permissions of one service, and makes sure that the replicas stay equal."""
        status, _, body = self.leader.request(
            "PUT", f"/v1/catalog/register?token={self.web_token}", NODE | fields
        )
        assert_equal_replicas(self.ours, self.theirs)
        return status, body


@pytest.fixture(scope="module", params=[True, False], ids=["ours leads", "Consul leads"])
def quorum(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Quorum]:
    with closing(Agents(tmp_path_factory.mktemp("quorum"))) as agents:
        ours, theirs = mixed_pair(agents, ours_leads=request.param)
        leader = ours if request.param else theirs
        leader.put("/v1/catalog/register", NODE)
        leader.put("/v1/acl/policy", {"Name": "web", "Rules": 'service "web" { policy = "write" }'})
        token = leader.put("/v1/acl/token", {"Policies": [{"Name": "web"}]})
        yield Quorum(leader, ours, theirs, token["SecretID"])


def test_a_header_may_be_null(quorum: Quorum) -> None:
    check = {"Name": "c", "ServiceID": "web", "Definition": {"Header": {"a": None}}}
    assert quorum.register(Service=WEB, Check=check)[0] == 200
    assert quorum.ours.get("/v1/health/checks/web?stale")[0]["Definition"]["Header"] == {"a": None}


def test_a_sidecar_definition_is_checked_and_converted(quorum: Quorum) -> None:
    status, body = quorum.register(Service=WEB | {"Connect": {"SidecarService": {"Port": "x"}}})
    assert (status, b"cannot unmarshal string" in body) == (400, True)
    sidecar = {"port": 1, "Check": {"TCP": "a:1", "Interval": "10s"}}
    assert quorum.register(Service=WEB | {"Connect": {"SidecarService": sidecar}})[0] == 200


def test_a_check_needs_an_id_or_a_name(quorum: Quorum) -> None:
    status, body = quorum.register(Service=WEB, Check={"ServiceID": "web"})
    assert (status, b"object missing primary index" in body) == (500, True)


def test_a_cas_of_a_check_for_a_missing_service_undoes_the_transaction_if_ours_leads(
    quorum: Quorum,
) -> None:
    check = {"Node": "n", "CheckID": "new", "ServiceID": "missing"}
    ops = [{"Check": {"Verb": "cas", "Check": check}}, {"KV": {"Verb": "set", "Key": "witness"}}]
    status = quorum.leader.request("PUT", "/v1/txn", ops)[0]
    assert_equal_replicas(quorum.ours, quorum.theirs)
    witness = quorum.ours.request("GET", "/v1/kv/witness?stale")[0]
    assert (status, witness) == ((409, 404) if quorum.leader is quorum.ours else (200, 200))


def test_ids_are_equal_if_go_gives_them_the_same_lower_case(quorum: Quorum) -> None:
    for service_id in ("İzmir", "izmir"):
        assert quorum.register(Service=WEB | {"ID": service_id})[0] == 200
    assert quorum.ours.get("/v1/catalog/node/n?stale")["Services"].keys() - {"web"} == {"izmir"}


@pytest.mark.parametrize("quorum", [False], ids=["Consul leads"], indirect=True)
def test_our_snapshot_restores_a_service_with_9000_tags(quorum: Quorum, tmp_path: Path) -> None:
    tags = [f"tag-{number}" for number in range(9000)]
    quorum.leader.put(
        "/v1/catalog/register", NODE | {"Node": "m", "Service": {"Service": "t", "Tags": tags}}
    )
    assert_equal_replicas(quorum.ours, quorum.theirs)
    with closing(Agents(tmp_path)) as agents:
        server = ready(agents.server(OURS, "new"))
        server.put("/v1/snapshot", quorum.ours.request("GET", "/v1/snapshot?stale")[2])
        assert server.get("/v1/catalog/service/t")[0]["ServiceTags"] == tags


def test_a_halted_server_names_the_command_that_skips_the_entry(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        server = ready(agents.server(OURS, "s"))
        server.put("/v1/kv/before", "kept")
        server.stop()
        raft = server.path / "data/raft"
        with closing(LmdbStore(raft)) as store:
            index = store.last_index() + 1
            term = store.hard_state().term
            poison = Entry(
                index, term, LogType.COMMAND, b"\0" + pack({"Node": 7, "Token": "s3cret"})
            )
            write = b"\2" + pack({"Op": "set", "DirEnt": {"Key": "after"}})
            store.write(
                [RaftOutput(1, append=[poison, Entry(index + 1, term, LogType.COMMAND, write)])]
            )
        assert server.start().wait_exit() == 1
        assert f"operator raft skip-entry -data-dir=DIR -index={index}" in server.log()

        command = ("operator", "raft", "skip-entry", f"-data-dir={raft.parent}", f"-index={index}")
        _, shown, _ = server.cli(OURS, *command)
        assert all(
            part in shown for part in ("REGISTER", '"Node": 7', "<hidden>", "Nothing was changed")
        )
        assert server.cli(OURS, *command, "-replace")[0] == 0
        assert [decode_entry(copy.read_bytes()) for copy in raft.glob("skipped-*")] == [poison]
        assert ready(server.start()).get("/v1/kv/?keys") == ["after", "before"]
        assert "in use by another process" in server.cli(OURS, *command)[2]


@pytest.mark.parametrize("mixture", ["ooo", pytest.param("tot", marks=pytest.mark.nightly)])
def test_a_restore_that_reaches_only_the_leader_is_undone(tmp_path: Path, mixture: str) -> None:
    with closing(Agents(tmp_path)) as agents:
        cluster = MixedQuorum(agents, mixture, raft_multiplier=10, leader_multiplier=5)
        cluster.led_by(ours=True)
        first = cluster.leader()
        others = [server for server in cluster.servers if server is not first]
        first.put("/v1/kv/k", "backup")
        backup = first.request("GET", "/v1/snapshot")[2]
        first.put("/v1/kv/k", "present")
        for server in others:
            server.stop()
        assert first.request("PUT", "/v1/snapshot", backup)[0] == 500
        assert "restored user snapshot" in first.log()

        first.suspend()
        for server in others:
            server.config["performance"] = STEADY
            server.start()
        insist(cluster.leader(others), "/v1/kv/later", "written")
        first.resume()
        until(lambda: "never reached a quorum" in first.log())
        for _ in ("running", "restarted"):
            cluster.same_everywhere()
            assert first.request("GET", "/v1/kv/k?stale&raw")[2] == b"present"
            first.stop()
            first.start()


def test_our_secondary_and_client_follow_a_restore_in_consul_and_skip_a_bad_entry(
    tmp_path: Path,
) -> None:
    def names(agent: AgentProcess) -> list[str]:
        return [entry["Name"] for entry in agent.get("/v1/config/service-defaults")]

    with closing(Agents(tmp_path)) as agents:
        primary = ready(agents.server(THEIRS, "p", primary_datacenter="dc1"))
        secondary = agents.server(
            OURS, "s", datacenter="dc2", primary_datacenter="dc1", retry_join_wan=[primary.address]
        )
        client = ready(agents.client(OURS, "c", primary))
        primary.put("/v1/config", {"Kind": "service-defaults", "Name": "kept"})
        backup = primary.request("GET", "/v1/snapshot")[2]
        primary.put("/v1/catalog/register", NODE | {"Service": WEB})
        until(lambda: client.get("/v1/health/service/web?cached"))
        primary.put("/v1/config", {"Kind": "service-defaults", "Name": "lost"})
        until(lambda: names(secondary) == ["kept", "lost"])
        time.sleep(3)  # Consul ends only queries that have arrived, and does not show which have
        primary.put("/v1/snapshot?access=restore", backup)
        until(
            lambda: names(secondary) == ["kept"] and not client.get("/v1/health/service/web?cached")
        )

        for name in ("a\0", "later"):
            primary.put("/v1/config", {"Kind": "service-defaults", "Name": name})
        until(lambda: names(secondary) == ["kept", "later"])
        until(lambda: "NUL character" in secondary.cli(OURS, "federation", "status")[1])
