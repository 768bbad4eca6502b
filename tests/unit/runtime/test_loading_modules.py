"""Large modules are imported beside the event loop."""

import asyncio
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from proconsul.runtime.workers import load


async def test_the_loop_runs_during_an_import_and_a_cancelled_caller_does_not_stop_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = threading.Event()
    monkeypatch.setitem(sys.modules, "gate_of_import", SimpleNamespace(gate=gate))
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "slow_module.py").write_text(
        "from gate_of_import import gate\nopened = gate.wait(60)"
    )
    first, second = (asyncio.create_task(load("slow_module")) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    await asyncio.wait([first])
    gate.set()
    assert (await second).opened


async def test_an_import_that_failed_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(ImportError):
        await load("late_module")
    (tmp_path / "late_module.py").write_text("value = 7")
    monkeypatch.syspath_prepend(tmp_path)
    assert (await load("late_module")).value == 7
