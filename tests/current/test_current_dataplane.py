"""The recording of the public gRPC methods is what a current Consul responds. Record it from 1.16."""

import json
import os
from pathlib import Path
from typing import Any

import pytest

from tests.interop.agent_support import current, version_of
from tests.interop.dataplane_support import RECORDING, running_site, transcript

pytestmark = [pytest.mark.nightly, pytest.mark.given("CONSUL")]


def _without_retired(outcome: Any) -> Any:
    """Consul 2.0.4 has dropped a proxy's kind and its node's ID. We keep them for older dataplanes."""
    is_bootstrap = isinstance(outcome, list) and [7, "ID"] in outcome
    return [field for field in outcome if field[0] not in (1, 7)] if is_bootstrap else outcome


def test_the_recording_is_true(tmp_path: Path) -> None:
    with running_site(current(), tmp_path) as site:
        outcomes = transcript(site)
    if os.environ.get("PROCONSUL_RECORD"):
        lines = (
            f"{json.dumps(name)}: {json.dumps(value, sort_keys=True)}"
            for name, value in outcomes.items()
        )
        RECORDING.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    recorded = json.loads(RECORDING.read_text())
    if version_of(current()) >= (2, 0):
        recorded = {name: _without_retired(value) for name, value in recorded.items()}
    assert outcomes == recorded
