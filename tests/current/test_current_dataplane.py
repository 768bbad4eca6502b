"""The recording of the public gRPC methods is what a current Consul responds."""

import json
import os
from pathlib import Path

import pytest

from tests.interop.agent_support import current
from tests.interop.dataplane_support import RECORDING, running_site, transcript

pytestmark = [pytest.mark.nightly, pytest.mark.given("CONSUL")]


def test_the_recording_is_true(tmp_path: Path) -> None:
    with running_site(current(), tmp_path) as site:
        outcomes = transcript(site)
    if os.environ.get("PROCONSUL_RECORD"):
        lines = (
            f"{json.dumps(name)}: {json.dumps(value, sort_keys=True)}"
            for name, value in outcomes.items()
        )
        RECORDING.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    assert outcomes == json.loads(RECORDING.read_text())
