"""mypy checks every name of a field in Envoy's messages."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.proto import ROOT

USES = (
    "Cluster(name='a')",
    "Cluster().name",
    "Cluster().ClearField('name')",
    "Cluster().filters.add(name='a')",
    "Cluster(transport_socket={'name': 'a'})",
    "Cluster(transport_socket_matches=[{'transport_socket': {'name': 'a'}}])",
)


@pytest.mark.ci
def test_a_misspelt_field_fails_mypy(tmp_path: Path) -> None:
    wrong = [use.replace("name", "nom") for use in USES]
    lines = ["from envoy.config.cluster.v3.cluster_pb2 import Cluster", *USES, *wrong]
    (code := tmp_path / "uses.py").write_text("\n".join(lines))
    command = [sys.executable, "-m", "mypy", f"--cache-dir={tmp_path}", str(code)]
    report = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    assert {lines[int(number) - 1] for number in re.findall(r":(\d+): error", report)} == {*wrong}


def test_builders_use_any_only_for_json() -> None:
    generic = {"assembly.py", "members.py", "settings.py"}
    for path in (ROOT / "src/proconsul/mesh/envoy").glob("*.py"):
        untyped = re.findall(r".*(?:: |-> |\[)Any\b.*", path.read_text())
        assert not untyped or path.name in generic, "use the type of the message"
