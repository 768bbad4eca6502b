"""The checks of the histories fail when they should, and excuse only what they name."""

from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from tests.support.histories.generator import History
from tests.support.histories.refusals import is_expected
from tests.support.histories.registers import Registers
from tests.support.histories.runner import play
from tests.support.linearizability import OperationKind
from tests.support.simulation import envoy_rules
from tests.support.simulation.federation import Federation
from tests.support.simulation.safety import SafetyViolation, require


@pytest.fixture
def registers() -> Registers:
    return Registers(count().__next__)


def write(registers: Registers) -> str:
    value = registers.new_value("x")
    registers.complete(registers.begin("client", "x", OperationKind.WRITE, value))
    return value


def read(registers: Registers, value: str | None) -> None:
    registers.complete(registers.begin("client", "x", OperationKind.READ), value)
    registers.verify("dc1")


def test_no_waiting_loop_or_handler_swallows_a_violation(tmp_path: Path) -> None:
    results = iter((False, True))
    with pytest.raises(SafetyViolation), suppress(Exception):
        Federation(tmp_path).until(lambda: require(next(results), "lost") or True)


def test_a_restore_must_bring_back_exactly_the_value_of_its_snapshot(registers: Registers) -> None:
    older = write(registers)
    with registers.restoring({"x": write(registers)}):
        write(registers)
    with pytest.raises(SafetyViolation):
        read(registers, older)


def test_an_excuse_covers_only_one_loss(registers: Registers) -> None:
    first = write(registers)
    write(registers)
    registers.allow_loss()
    read(registers, first)
    with pytest.raises(SafetyViolation):
        read(registers, None)


def test_no_excuse_covers_a_value_that_nobody_wrote(registers: Registers) -> None:
    registers.allow_loss()
    with pytest.raises(SafetyViolation):
        read(registers, "<x:99>")


def test_a_refusal_needs_both_a_known_message_and_its_cause() -> None:
    assert is_expected("No cluster leader", {"disturbed"})
    assert not is_expected("No cluster leader", {"rotating"})
    assert not is_expected("Internal error", {"disturbed"})


def test_two_operators_wait_at_the_same_time(tmp_path: Path) -> None:
    federation = Federation(tmp_path)
    ends = []

    def act(seconds: float) -> None:
        federation.sleep(seconds)
        ends.append(federation.now)

    federation.network.kernel.run_concurrently(lambda: act(5), lambda: act(3))
    assert ends == [3, 5]


@pytest.mark.nightly
def test_a_denied_call_that_passes_fails_the_history(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(envoy_rules, "allows", lambda *_: True)
    monkeypatch.setattr(envoy_rules, "matches", lambda *_: True)
    assert "the denied api" in play(History.parse("0 single single; wait +15")).failure
