"""What an agent announces of its machine's units and firewall, and the findings that follow from it."""

from itertools import count
from pathlib import Path

import pytest

from proconsul.app import local_faults
from proconsul.app.local_faults import LocalFaults, is_system_agent
from proconsul.diagnostics.alerts.problems import observe
from proconsul.diagnostics.alerts.wording import label_of
from proconsul.domain.diagnosis.causes import health, routes
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.local_faults import announced_faults
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.federation.status.health.roll_call import FINDINGS_MAX, most_urgent
from proconsul.host import texts
from proconsul.host.services import shared_envoy
from proconsul.util import closed_upstreams
from proconsul.util.defaults import DEVICE_ADDRESSES_FILE

UNITS = [name + "pay" * name.endswith("@") for name in texts.units("") if name != texts.AGENT_UNIT]


class Systemd:
    """The links of a machine on which all our units run."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._serials = count()
        for unit in UNITS:
            if unit != texts.FIREWALL_UNIT:
                (directory / f"{unit}.service").touch()
            self.start(unit)
        (directory / closed_upstreams.IN_USE).touch()

    def start(self, unit: str) -> None:
        self.stop(unit)
        (self.directory / f"invocation:{unit}.service").symlink_to(f"id{next(self._serials)}")

    def stop(self, unit: str) -> None:
        (self.directory / f"invocation:{unit}.service").unlink(missing_ok=True)


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Systemd:
    monkeypatch.setattr(local_faults, "ENABLED_UNITS", tmp_path)
    monkeypatch.setattr(local_faults, "RUNNING_UNITS", tmp_path)
    monkeypatch.setattr(local_faults, "PAUSED_BY_UPGRADE", tmp_path / "paused")
    monkeypatch.setattr(closed_upstreams, "FILE", tmp_path / "closed")
    return Systemd(tmp_path)


def alerts_for(tag: str, *others: Finding) -> list[str]:
    findings = [*others, *announced_faults("shop", "box", tag)]
    problems = observe({"shop": (findings, SiteReport(leader="box"))}, "shop").problems
    return [label_of(*row) for row in problems.items()]


@pytest.mark.parametrize("unit", UNITS)
def test_each_stopped_unit_is_an_alert_that_names_no_service(systemd: Systemd, unit: str) -> None:
    faults = LocalFaults(systemd.directory)
    assert [faults.look() for _ in range(4)] == [""] * 4
    systemd.stop(unit)
    *early, tag = (faults.look() for _ in range(3))
    assert early == ["", ""]
    assert "pay" not in tag
    (label,) = alerts_for(tag)
    assert label.endswith(" on box is stopped")
    systemd.start(unit)
    assert [faults.look() for _ in range(2)] == [tag, ""]


def test_a_restart_and_a_disabled_unit_are_no_fault_but_a_crash_loop_is(systemd: Systemd) -> None:
    faults = LocalFaults(systemd.directory)
    tags = [faults.look(), faults.look()]
    (systemd.directory / "proconsul-edge.service").unlink()
    systemd.stop("proconsul-edge")
    systemd.stop("proconsul-ssh")
    tags.append(faults.look())
    systemd.start("proconsul-ssh")
    tags += (faults.look() for _ in range(3))
    for _ in range(4):
        systemd.start("proconsul-ssh")
        tags.append(faults.look())
    assert tags == [""] * 8 + ["ssh"] * 2


def test_the_firewalls_unit_may_stop_during_an_upgrade_or_without_rules(systemd: Systemd) -> None:
    faults = LocalFaults(systemd.directory)
    systemd.stop(texts.FIREWALL_UNIT)
    local_faults.PAUSED_BY_UPGRADE.touch()
    assert [faults.look() for _ in range(4)] == [""] * 4
    local_faults.PAUSED_BY_UPGRADE.unlink()
    (systemd.directory / closed_upstreams.IN_USE).unlink()
    assert [faults.look() for _ in range(4)] == [""] * 4


def test_the_disabled_unit_of_the_devices_must_run_while_some_are_served(systemd: Systemd) -> None:
    faults = LocalFaults(systemd.directory)
    addresses = systemd.directory / DEVICE_ADDRESSES_FILE
    addresses.write_text("")
    assert [faults.look() for _ in range(4)] == [""] * 4
    addresses.write_text("192.168.1.20 502\n")
    *early, tag = (faults.look() for _ in range(3))
    assert early == ["", ""]
    (finding,) = announced_faults("shop", "box", tag)
    assert finding.cause.code == "machine-proxy-stopped"
    assert f"the unit {shared_envoy.UNIT} " in finding.reason
    systemd.start(shared_envoy.UNIT)
    assert [faults.look() for _ in range(2)] == [tag, ""]


def test_a_missing_table_is_an_alert(systemd: Systemd) -> None:
    (systemd.directory / f"{closed_upstreams.MISSING_PREFIX}proconsul_agent").touch()
    assert alerts_for(LocalFaults(systemd.directory).look()) == [
        "in shop, the firewall's rules on box are missing"
    ]


def test_a_stopped_gateway_is_one_problem_and_hides_no_other_unit() -> None:
    refused = routes.GATEWAY_REFUSED.found(datacenter="shop", node="box")
    assert alerts_for("dns,gateway,of-a-later-release", refused) == [
        "in shop, the gateway on box refuses connections",
        "in shop, a systemd unit on box is stopped",
    ]


def test_a_long_roll_call_keeps_the_critical_faults_and_is_an_alert_if_it_cannot() -> None:
    late = [health.UNCHECKED.found(node=f"n{n}") for n in range(FINDINGS_MAX)]
    dead = [health.MACHINE_SILENT.found(node=f"m{n}") for n in range(FINDINGS_MAX + 1)]
    assert alerts_for("", *most_urgent([*late, dead[0]])) == [
        "in shop, the machine m0 does not respond"
    ]
    assert alerts_for("", *most_urgent(dead))[FINDINGS_MAX:] == [
        "in shop, there are more faults or calls than a report can list"
    ]


def test_only_the_agent_of_the_unit_looks_at_the_units(
    systemd: Systemd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    assert not is_system_agent()
    (systemd.directory / "invocation:proconsul.service").symlink_to("ours")
    for invocation in ("another", "ours"):
        monkeypatch.setenv("INVOCATION_ID", invocation)
        assert is_system_agent() == (invocation == "ours")
