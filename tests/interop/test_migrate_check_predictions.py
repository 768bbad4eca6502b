"""What `migrate check` predicts for a client of Consul is compared with what then happens."""

from pathlib import Path

import pytest

from tests.interop.agent_support import THEIRS, needs_consul
from tests.interop.migration_rehearsal import check_predictions

pytestmark = [*needs_consul, pytest.mark.ci]


def test_exactly_the_services_that_it_names_are_lost(tmp_path: Path) -> None:
    check_predictions(THEIRS, tmp_path)
