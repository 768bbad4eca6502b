"""In Consul's syntax, `dc1/api` names a namespace. An operator who types it means a site."""

import pytest

from tests.sim.federation.layouts import one_server, starts_from
from tests.sim.federation.test_rules_for_sites import refusal
from tests.support.simulation.federation import Federation


@pytest.mark.ci
@starts_from(one_server)
def test_commands_refuse_a_site_before_a_slash_and_give_its_spelling(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    s1.run("intention create default/web default/api")
    for command in "create -deny", "create -dry-run", "check":
        assert "dc:dc1/api" in refusal(s1, f"intention {command} web dc1/api")
        assert "dc:dc1/web" in refusal(s1, f"intention {command} dc1/web api")
    assert "Write dc:dc1/api." in refusal(s1, "intention check web api.dc1")
    assert s1.run("intention check default/web dc:dc1/api").strip() == "Allowed"
    assert s1.get("/v1/connect/intentions/check?source=web&destination=dc1/api") == {
        "Allowed": False
    }
