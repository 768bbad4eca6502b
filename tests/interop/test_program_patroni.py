"""Patroni finds its leader with our KV store and sessions, and is found through our catalog.

`test_patroni.py` has what takes longer: replicas, and failures.
"""

from pathlib import Path

import pytest

from tests.interop.acl_support import call_json
from tests.interop.agent_support import until
from tests.interop.patroni_support import leader, member, registered
from tests.interop.programs_support import denying_server

pytestmark = [pytest.mark.peer, pytest.mark.ci]


def test_a_member_leads_until_it_stops(tmp_path: Path) -> None:
    with denying_server(tmp_path) as server:
        with member(server, "a", tmp_path):
            until(lambda: leader(server) == "a")
            until(lambda: registered(server, "master") == ["a"])
        assert leader(server) == ""
        assert call_json(server, "GET", "/v1/agent/services") == {}
