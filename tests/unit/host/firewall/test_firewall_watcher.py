"""What the resident watcher of the firewall loads."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import proconsul

_REPAIR = """
import json, sys
from pathlib import Path
sys.path.append(sys.argv[1])
from proconsul.host.firewall import watcher
watcher.tables.closed_upstreams.FILE = Path(sys.argv[2])
at_start = set(sys.modules)
restored = watcher.tables.restore()
print(json.dumps([restored, sorted(at_start), sorted(set(sys.modules) - at_start)]))
"""


@pytest.mark.ci
def test_the_watcher_loads_little_and_a_repair_needs_no_further_module_of_ours(
    tmp_path: Path,
) -> None:
    (tmp_path / "private").mkdir()
    (tmp_path / "private/proconsul_agent").write_text('{"script":"rules","listing":"old"}')
    (tmp_path / "private/proconsul_damaged").write_text('{"script":1}')
    (tmp_path / "nft").write_text("#!/bin/sh\necho new\n")
    (tmp_path / "nft").chmod(0o755)
    source = Path(proconsul.__file__).parents[1]
    command = [sys.executable, "-ISBc", _REPAIR, str(source), str(tmp_path / "closed")]
    output = subprocess.check_output(command, env={"PATH": str(tmp_path)})
    restored, at_start, later = json.loads(output)
    assert restored == ["proconsul_agent"]
    assert {"ssl", "hashlib", "typing", "inspect", "proconsul.cli"}.isdisjoint(at_start)
    assert [name for name in later if name.startswith("proconsul")] == []
