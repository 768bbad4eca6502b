"""An agent that cannot start with the operator's files uses their last working copy.

The docstring of `config.last_good` has the design.
"""

import asyncio
import fcntl
import stat

import pytest

from proconsul.config.last_good import record
from proconsul.raft.store import LOCK_FILE
from tests.sim.federation.layouts import hub_and_branch, one_server, server_and_client, starts_from
from tests.support.age_keys import DAMAGED_RSA_KEY, PUBLIC_KEY
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import AddedService

CAUSE = "configuration-not-in-force"
RACK = 'node_meta { rack = "7" }\n'
TYPO = "ports {\n"


def edit(machine: Machine, text: str) -> None:
    (machine.config / "local.hcl").write_text(text)


def reload(machine: Machine, text: str) -> None:
    edit(machine, text)
    machine.run("reload")


def cut_power(machine: Machine) -> None:
    machine.power_off()
    machine.power_on()


def rack_of(machine: Machine) -> str | None:
    return machine.get("/v1/agent/self")["Meta"].get("rack")


def findings(server: Machine) -> str:
    return " ".join(server.status().output.split())


def occupy(machine: Machine, port: int, seconds: float) -> None:
    async def listen() -> None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(asyncio.Protocol, "127.0.0.1", port)
        await asyncio.sleep(seconds)
        server.close()

    machine.spawn(listen())


@pytest.mark.ci
@starts_from(one_server)
def test_a_damaged_key_for_snapshots_leaves_the_last_working_configuration(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    working = f'{RACK}snapshot_agent {{ snapshot {{ encrypt_to = ["{PUBLIC_KEY}"] }} }}'
    reload(s1, working)
    edit(s1, working.replace(PUBLIC_KEY, DAMAGED_RSA_KEY))
    assert "encrypt_to is invalid: key 1" in s1.try_run("reload").output

    cut_power(s1)

    federation.until(lambda: CAUSE in findings(s1))
    assert rack_of(s1) == "7"


@starts_from(one_server)
def test_a_typo_is_reported_and_brings_no_token_back_until_a_reload_ends_it(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    reload(s1, f'{RACK}acl {{ tokens {{ default = "{s1.token}" }} }}')
    assert s1.http("GET", "/v1/acl/tokens", token="")
    edit(s1, TYPO)
    cut_power(s1)
    federation.until(s1.is_ready, 20)
    assert rack_of(s1) == "7"
    assert s1.http("GET", "/v1/acl/tokens", token="").status == 403
    assert stat.S_IMODE((s1.data / record.FILE).stat().st_mode) == 0o600
    assert f"fails ({CAUSE})" in findings(s1)
    assert "local.hcl are not in force: failed to parse local.hcl" in findings(s1)
    assert "not in force" in " ".join(s1.as_root("status").output.split())
    assert not s1.try_run(f"validate {s1.config}")
    assert not s1.try_run("reload")

    reload(s1, "ports { dns = 8601 }")
    federation.until(lambda: CAUSE not in findings(s1), 5)
    assert "not in force" not in " ".join(s1.as_root("status").output.split())


@pytest.mark.ci
@pytest.mark.parametrize(
    ("mistake", "error"),
    [
        ('client_addr = "192.0.2.9"', "192.0.2.9 is not an address"),
        ('bind_addr = "{{ GetInterfaceIP \\"eth7\\" }}"', "bind_addr"),
        ("ports { http = 80 }", "cannot listen on 127.0.0.1:80"),
        ('pid_file = "/dev/null/pid"', "pid"),
    ],
)
@pytest.mark.parametrize("is_reloaded", [False, True])
@starts_from(server_and_client)
def test_a_valid_file_that_cannot_start_is_replaced_even_after_a_reload(
    federation: Federation, mistake: str, error: str, is_reloaded: bool
) -> None:
    s1, c1 = federation.machines.values()
    edit(c1, f"{RACK}{mistake}")
    is_in_force = is_reloaded and bool(c1.try_run("reload"))
    cut_power(c1)
    occupy(c1, 80, 1000)
    federation.until(c1.is_ready, 60)
    assert rack_of(c1) == ("7" if is_in_force else None)
    assert error in findings(s1).partition(CAUSE)[2]
    c1.try_run("reload")
    assert CAUSE in findings(s1)

    edit(c1, RACK)
    c1.restart()
    federation.until(c1.is_ready)
    assert CAUSE not in findings(s1)


@pytest.mark.nightly
@pytest.mark.parametrize("fault", ["port", "new port", "lock", "network"])
@starts_from(one_server)
def test_a_passing_fault_of_the_machine_does_not_put_good_files_out_of_force(
    federation: Federation, fault: str
) -> None:
    s1 = federation["s1"]
    edit(s1, RACK + ("ports { dns = 8601 }" if fault == "new port" else ""))
    # One of these durations ends just before the attempt that would use the copy.
    for seconds in (3, 5) if fault == "new port" else range(7, 14):
        s1.power_off()
        before = (s1.data / record.FILE).read_bytes()
        s1.has_address = fault != "network"
        with (s1.data / "raft" / LOCK_FILE).open() as lock:
            if fault == "lock":
                fcntl.flock(lock, fcntl.LOCK_EX)
            s1.is_on = True
            if "port" in fault:
                occupy(s1, 8601 if fault == "new port" else 8600, seconds)
            s1.power_on()
            federation.sleep(seconds)
        s1.has_address = True
        federation.until(s1.is_ready, 30)
        assert rack_of(s1) == "7", seconds
        s1.power_off()
        (s1.data / record.FILE).write_bytes(before)  # The edit is new in each round.


@pytest.mark.ci
@starts_from(one_server)
def test_a_broken_file_of_setup_has_no_copy(federation: Federation) -> None:
    s1 = federation["s1"]
    edit(s1, RACK)
    (s1.config / "secrets.hcl").write_text(TYPO)
    cut_power(s1)
    federation.sleep(20)
    assert not s1.ports


@pytest.mark.ci
@starts_from(one_server)
def test_an_agent_that_is_run_by_hand_fails(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1 = federation["s1"]
    s1.stop("agent")
    edit(s1, TYPO)
    monkeypatch.setattr("proconsul.runtime.systemd.is_supervised", lambda: False)
    result = s1.try_run(f"agent -config-dir {s1.config}", timeout_s=5)
    assert result.status == 1
    assert "failed to parse" in result.output


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_the_hub_sees_the_finding_of_a_branch_but_no_secret_in_it(federation: Federation) -> None:
    s1, t1 = federation.machines.values()
    edit(t1, f'log_level = "{t1.token}"')
    cut_power(t1)
    federation.until(t1.is_ready, 30)
    federation.until(lambda: CAUSE in findings(s1))
    for report in (
        findings(s1),
        " ".join(s1.try_run(f"status -dir {s1.directory} dc2").output.split()),
    ):
        assert "local.hcl are not in force" in report
        assert t1.token.lower() not in report.lower()
    # The tokens of the hub's `status` may not read the branch's text, and it takes no other.
    assert "run `proconsul federation status dc2`" in " ".join(s1.as_root("status").output.split())


@pytest.mark.ci
@pytest.mark.parametrize("mistake", ['data_dir = "/dev/null/data"', 'bind_addr = "192.0.2.9"'])
@starts_from(one_server)
def test_status_observes_the_machine_with_the_settings_in_force(
    federation: Federation, mistake: str
) -> None:
    s1 = federation["s1"]
    edit(s1, mistake)
    cut_power(s1)
    federation.until(s1.is_ready, 60)
    report = s1.as_root("status").output
    faulty = {line.split()[1] for line in report.splitlines() if line.startswith("!")}
    assert faulty - {"Datacenter"} == {"Configuration"}, report


@pytest.mark.ci
@starts_from(server_and_client)
def test_a_machine_that_runs_with_the_copy_follows_its_new_address(federation: Federation) -> None:
    s1, c1 = federation.machines.values()
    edit(c1, TYPO)
    cut_power(c1)
    federation.until(c1.is_ready, 20)
    c1.change_address()
    federation.until(lambda: s1.get("/v1/catalog/node/c1")["Node"]["Address"] == c1.address, 90)


@pytest.mark.ci
@starts_from(one_server)
def test_a_typo_in_an_own_file_of_a_service_keeps_that_service_and_the_added_ones(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    own = s1.config / "service-own.json"
    own.write_text(f'{{"service": {{"name": "own", "token": "{s1.token}"}}}}')
    AddedService(s1, "added", [])
    own.write_text(own.read_text()[:-1])
    cut_power(s1)
    federation.until(s1.is_ready, 20)
    assert {"own", "added"} <= s1.get("/v1/agent/services").keys()
    assert "of service-own.json are not in force" in findings(s1)
