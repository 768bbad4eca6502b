"""Runs modules of the console in Node.js."""

import json
import shutil
import subprocess
from collections.abc import Callable
from typing import Any

import pytest

from proconsul.interfaces.console.files import PAGE
from tests.support import peers

type Evaluate = Callable[[str, object], Any]
"""Runs a script that reads `input`, and returns its `result`."""

BROWSER = """
globalThis.requestAnimationFrame = () => {};
Map.groupBy ??= (items, keyOf) =>
  [...items].reduce((all, item) => all.set(keyOf(item), [...(all.get(keyOf(item)) ?? []), item]), new Map());
"""
"""What browsers have, and Node.js 20 lacks."""


@pytest.fixture(scope="module")
def evaluate(tmp_path_factory: pytest.TempPathFactory) -> Evaluate:
    page = shutil.copytree(PAGE, tmp_path_factory.mktemp("console") / "page")
    (page / "package.json").write_text('{"type": "module"}')

    def run(script: str, argument: object) -> Any:
        head = f"const input = {json.dumps(argument)};{BROWSER}"
        (page / "test.js").write_text(f"{head}{script}console.log(JSON.stringify(result));")
        return json.loads(subprocess.check_output([peers.node(), page / "test.js"], timeout=60))

    return run
