"""Installing and removing units loses none of the operator's files."""

from pathlib import Path

import pytest

from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.changes.executor import Executor
from proconsul.host.changes.unit_files import UnitFiles
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError


def install(*names: str) -> None:
    Executor(print, print).run(
        UnitFiles.observe(names).plan_install(dict.fromkeys(names, "[Service]"))
    )


@pytest.fixture(autouse=True)
def _unit_directories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "runs_systemd", lambda: False)
    for name in ("UNIT_DIRECTORY", "PACKAGED_UNIT_DIRECTORY"):
        (tmp_path / name).mkdir()
        monkeypatch.setattr(host, name, tmp_path / name)


@pytest.mark.parametrize("edit", ["", "# edited"])
def test_a_packaged_unit_replaces_ours_and_edits_are_saved(edit: str) -> None:
    own = host.UNIT_DIRECTORY / f"{texts.AGENT_UNIT}.service"
    install(texts.AGENT_UNIT)
    text = own.read_text()
    (host.PACKAGED_UNIT_DIRECTORY / own.name).write_text(text)
    own.write_text(text + edit)
    install(texts.AGENT_UNIT)
    left = {
        path.suffix: path.read_text()
        for path in host.UNIT_DIRECTORY.glob(f"{own.name}*")
        if path.is_file()
    }
    assert left == ({".previous": text + edit} if edit else {})


def test_the_unit_that_restores_the_firewall_comes_with_any_other() -> None:
    install(texts.SIDECAR_UNIT + "web")
    assert "-watch" in (host.UNIT_DIRECTORY / "proconsul-firewall.service").read_text()


def test_removing_a_unit_keeps_the_drop_ins_of_the_operator() -> None:
    override = units.drop_in("edited").with_name("override.conf")
    for path in (override, units.drop_in("edited"), units.drop_in("plain")):
        atomic_file.write(path, "[Service]")
    for unit in ("edited", "plain", "unknown"):
        Executor(print, print).run(UnitFiles.observe([unit]).plan_removal(unit))
    assert set(host.UNIT_DIRECTORY.rglob("*")) == {override.parent, override}


def test_a_second_sidecar_does_not_overwrite_the_saved_edits_of_their_template() -> None:
    own = host.UNIT_DIRECTORY / f"{texts.SIDECAR_UNIT}.service"
    own.write_text("# edited")
    install(texts.SIDECAR_UNIT + "web", texts.SIDECAR_UNIT + "api")
    assert own.with_suffix(".service.previous").read_text() == "# edited"
    assert "-sidecar-for" in own.read_text()


def test_a_masked_unit_is_not_replaced() -> None:
    (host.UNIT_DIRECTORY / "proconsul.service").symlink_to("/dev/null")
    with pytest.raises(CommandError, match="proconsul is masked"):
        install(texts.AGENT_UNIT)
