"""Scheduled snapshots through elections, restarts, restores, a frozen store and full disks."""

import os
import re
import signal
import subprocess
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from proconsul.cli.main import main
from proconsul.dev.ports import free_port
from proconsul.dev.world import World
from tests.e2e.console_browser import chromium, tab
from tests.interop.acl_support import cli
from tests.interop.agent_support import OURS, THEIRS, Agents, free_address, ready, until
from tests.interop.quorum_support import MixedQuorum, insist
from tests.interop.snapshots_support import (
    keep_changing,
    listed,
    next_good,
    reload,
    report,
    snapshot,
)
from tests.support.s3_support import s3_server

pytestmark = [pytest.mark.peer, pytest.mark.timeout(600), pytest.mark.nightly]


def test_a_datacenter_of_setup_is_rebuilt_from_a_snapshot_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(line: str, status: int = 0) -> str:
        found = main(line.split())
        output = "".join(capsys.readouterr())
        assert found == status, output
        return output

    def start(stack: ExitStack, name: str, flags: str) -> str:
        address = free_address()
        config = tmp_path / name / "config"
        run(f"setup -dir {config.parent} -address {address} {flags}")
        world = stack.enter_context(World.empty(tmp_path / "agents"))
        world.run_agent(name, OURS, {}, f"-config-dir={config}", f"-client={address}")
        if (token := config / "tokens/management").exists():
            monkeypatch.setenv("CONSUL_HTTP_TOKEN", token.read_text().strip())
            monkeypatch.setenv("CONSUL_HTTP_ADDR", f"{address}:8500")
        until(lambda: address in run("catalog nodes"), interval_s=0.5)
        return address

    file = tmp_path / "last.snap"
    with ExitStack() as stack:
        start(stack, "old", "-node s1")
        for line in ("tls ca rotate", "kv put kept yes", f"snapshot save {file}"):
            run(line)
    wrong = f"setup -dir {tmp_path}/wrong -address {free_address()} -from-snapshot {file}"
    assert "add -datacenter dc1" in run(f"{wrong} -node s1 -datacenter dc2", 1)
    with ExitStack() as stack:
        address = start(stack, "new", f"-node s1 -from-snapshot {file}")
        assert run("kv get kept") == "yes\n"
        (line,) = re.findall(r"proconsul1_\S+", run("federation invite dc1 -role server"))
        start(stack, "second", f"-node s2 -join {line}")
        run("tls ca rotate -timeout 90s")
        until(lambda: address in run("catalog nodes"), interval_s=0.5)


def test_the_schedule_survives_elections_restarts_and_restores(tmp_path: Path) -> None:
    settings = {"local_storage": {"path": str(tmp_path / "shared")}, "snapshot": {"retain": 1}}
    with closing(Agents(tmp_path)) as agents:
        cluster = MixedQuorum(agents, "ooo", snapshot_agent=settings)
        cluster.settled()
        client = ready(agents.client(OURS, "client", *cluster.servers))
        first = next_good(client)
        snapshot(client, "restore", first["Location"])
        second = next_good(client, first)
        time.sleep(2)
        for victims in ([cluster.leader()], cluster.servers):
            for server in victims:
                server.stop()
            for server in victims:
                server.start()
            cluster.leader()
            time.sleep(6)
            assert next_good(client) == second
            assert listed(victims[0]) == [first["Location"], second["Location"]]
        for server in cluster.servers:
            reload(server, snapshot={"retain": 1, "interval": "2s"})
        until(lambda: keep_changing(client) and not Path(first["Location"]).exists())


def test_the_console_shows_missing_failing_and_good_snapshots(tmp_path: Path) -> None:
    port = free_port()
    with closing(Agents(tmp_path)) as agents, chromium() as browser:
        server = ready(agents.server(OURS, "s"))
        listeners = {"client_addr": "127.0.0.1", "ports": {"http": port, "dns": -1}}
        client = agents.client(OURS, "client", server, ui=True, **listeners)
        until(lambda: "agent running" in client.log())
        with tab(browser, f"http://127.0.0.1:{port}") as console:
            console.visit("servers")
            console.shows("No snapshots are scheduled")
            reload(server, local_storage={"path": "/sys/backups"})
            console.shows("ReadWritePaths=/sys/backups")
            console.shows("No good snapshot yet")
            reload(server, local_storage={})
            console.shows("Last good snapshot")


def test_a_server_of_consul_stays_in_the_quorum_and_reads_the_files(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        cluster = MixedQuorum(agents, "too", snapshot_agent={"snapshot": {"interval": "3s"}})
        cluster.led_by(ours=True)
        theirs, ours, _ = cluster.servers
        first = next_good(ours)
        insist(ours, "/v1/kv/before", "1")
        last = next_good(ours, first)
        assert "while s0 leads" in cli(ours, OURS, "snapshot", "status")[2]
        assert theirs.cli(THEIRS, "snapshot", "restore", last["Location"])[0] == 0
        insist(theirs, "/v1/kv/after", "1")
        until(lambda: theirs.get("/v1/kv/after?stale"))


def test_a_frozen_store_delays_neither_writes_nor_a_stop(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents, s3_server(tmp_path / "s3") as s3:
        settings = {"aws_storage": s3.settings, "snapshot": {"interval": "2s"}}
        server = ready(agents.server(OURS, "s", snapshot_agent=settings))
        for number in range(20):
            server.put(f"/v1/kv/{number}", os.urandom(500_000))
        until(lambda: report(server)["Last"]["SizeBytes"] > 10e6, interval_s=1)
        # The S3 client gives up by itself after 20 to 60 s, depending on the size of socket buffers.
        reload(server, snapshot={"interval": "2s", "timeout": "15s"})
        s3.process.send_signal(signal.SIGSTOP)
        keep_changing(server)
        until(
            lambda: "did not finish within 15s" in report(server)["Reason"],
            timeout_s=240,
            interval_s=1,
        )
        assert server.put("/v1/kv/a", "1")
        s3.process.send_signal(signal.SIGCONT)
        until(lambda: not report(server)["Failures"], interval_s=1)
        s3.process.send_signal(signal.SIGSTOP)
        keep_changing(server)
        time.sleep(8)
        began = time.monotonic()
        server.stop(signal.SIGTERM)
        assert time.monotonic() - began < 8
        assert "Traceback" not in server.log()


@pytest.mark.netns
@pytest.mark.parametrize("full", ["store", "scratch", "data"])
def test_a_full_disk_is_reported_until_it_has_space(tmp_path: Path, full: str) -> None:
    store, scratch, data = (str(tmp_path / name) for name in ("store", "scratch", "data"))
    for directory in (store, scratch, data):
        os.mkdir(directory)
    settings = {
        "local_storage": {"path": store},
        "snapshot": {"interval": "2s", "local_scratch_path": scratch},
    }
    filler = tmp_path / full / "filler"
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=24M", "tmpfs", filler.parent], check=True)
    try:
        with closing(Agents(tmp_path)) as agents:
            server = ready(agents.server(OURS, "s", data_dir=data, snapshot_agent=settings))
            first = next_good(server)

            def fails() -> bool:
                keep_changing(server)
                with pytest.raises(OSError, match="No space"), filler.open("ab") as file:
                    file.write(bytes(25 << 20))
                return "No space" in report(server)["Reason"]

            until(fails, interval_s=0.5)
            print(report(server))
            assert Path(first["Location"]).exists()
            filler.unlink()
            until(lambda: not report(server)["Failures"], interval_s=0.5)
            assert "Traceback" not in server.log()
    finally:
        subprocess.run(["umount", "--lazy", filler.parent], check=True)
