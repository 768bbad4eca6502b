"""The two pages that build two datacenters on one machine, word for word."""

import re
import shutil
from pathlib import Path

import pytest

from tests.e2e.e2e_support import settles
from tests.e2e.typed_machines import Machine, some_machines, until_seen
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]

DOCS = Path(__file__).parents[2] / "docs"
BLOCK = re.compile(r"<!-- step: (\w+) -->\n```sh\n(.*?)```\n(?:\n```\n(.*?)```)?", re.DOTALL)


def _lines(text: str) -> set[str]:
    """The lines without what differs each time: round trips, and the width of columns."""
    return {
        re.sub(r"\s+", " ", re.sub(r"\d+\.\d ms", "", line)).strip() for line in text.splitlines()
    }


def _prints(machine: Machine, commands: str, shown: str) -> None:
    """Types a block. Its last command only looks, and is typed again while the others take effect."""
    outputs = [machine.tries(commands)[0]]

    def all_is_printed() -> None:
        if missing := _lines(shown) - _lines(f"{outputs[0]}\n{outputs[-1]}") - {""}:
            outputs.append(machine.tries(commands.splitlines()[-1])[0])
        assert not missing, outputs[-1]

    settles(all_is_printed)


@pytest.mark.parametrize(
    "page",
    [
        "tutorials/getting-started.md",
        pytest.param("how-to/manual-setup.md", marks=pytest.mark.nightly),
    ],
)
def test_the_tutorial_does_what_it_says(tmp_path: Path, page: str) -> None:
    peers.namespaces()
    peers.envoy()
    steps = BLOCK.findall((DOCS / page).read_text(encoding="utf-8"))
    with some_machines(tmp_path, [1]) as [machine]:
        machine.types("mkdir tour && cd tour")
        for name, commands, shown in steps:
            if name == "dns" and shutil.which("dig") is None:
                continue
            if shown:
                _prints(machine, commands, shown)
            else:
                machine.types(commands)
            if name == "start":
                status = "proconsul federation status -http-addr 127.0.1.1:8500"
                until_seen(machine, status, r"dc2 +yes.*1 of 1 work")
