"""A server beside Consul's Raft log votes only once it has the leader's."""

from pathlib import Path

import pytest

from proconsul.app.server import Server
from proconsul.server.lifecycle import takeover
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ConfigError
from tests.support.server_support import running, server_config
from tests.support.waiting import until


def _of_consul(data_dir: Path, file: str = "raft.db", content: str = "log") -> Path:
    path = data_dir / "raft" / file
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)
    return data_dir


@pytest.mark.parametrize(("names", "file"), [("a", "raft.db"), ("abc", "wal/wal-meta.db")])
async def test_servers_that_are_all_replaced_do_not_start_empty(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, names: str, file: str
) -> None:
    monkeypatch.setattr(takeover, "LEADER_WAIT_S", 0.3)
    settings = {"bootstrap": True} if names == "a" else {"bootstrap_expect": 3}
    configs = [server_config(n, _of_consul(tmp_path / n, file), **settings) for n in names]
    failures: list[Exception] = []
    servers = [Server(config, Metrics(), on_failure=failures.append) for config in configs]
    async with running(*servers):
        await until(lambda: len(failures) == len(names))
        assert "Start Consul here again" in str(failures[0])
        assert not any(server.raft.last_index for server in servers)


async def test_the_state_comes_from_the_leader_whenever_consul_has_run(tmp_path: Path) -> None:
    config = server_config("b", _of_consul(tmp_path))
    leader = Server(server_config("a"), Metrics())
    server = Server(config, Metrics())
    async with running(leader, server):
        await until(lambda: not server.raft.abstains)
        assert server.raft.applied_index
    assert [path.read_text() for path in tmp_path.glob("raft-consul-*/*")] == ["log"]
    assert "keeps Consul from starting" in (tmp_path / "raft").read_text()
    assert not takeover.pending_digest(tmp_path)
    ours = (tmp_path / "raft-proconsul").rename(tmp_path / "set-aside")
    assert takeover.raft_directory(tmp_path).name == "raft-proconsul"
    ours.rename(tmp_path / "raft-proconsul")
    (tmp_path / "raft").unlink()
    assert takeover.pending_digest(_of_consul(tmp_path, content="longer log"))
    with pytest.raises(ConfigError, match=r"move it to .*raft-proconsul"):
        takeover.pending_digest(_of_consul(tmp_path, "peers.json"))


async def test_a_log_that_an_earlier_takeover_has_left_in_place_is_moved(tmp_path: Path) -> None:
    digest = takeover.pending_digest(_of_consul(tmp_path))
    (tmp_path / "raft-proconsul").mkdir()
    (tmp_path / "raft-proconsul/taken-over").write_text(digest)
    async with running(Server(server_config("a", tmp_path), Metrics())):
        assert (tmp_path / "raft").is_file()
