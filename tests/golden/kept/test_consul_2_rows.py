"""Rows that Consul 2.0.4 has stored: a service with several ports, and users of templated policies.

`tests/current/test_current_templates.py` records them. Their token has never protected anything.
"""

import json
from pathlib import Path

import pytest

from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.templates import TEMPLATES
from proconsul.domain.base import encode
from proconsul.domain.codec.json_view import json_view
from proconsul.state.fsm import Fsm
from proconsul.state.portability import examine
from proconsul.state.table import ROLES, TOKENS
from proconsul.util.steps import run_to_completion

PREVIEWS = Path(__file__).with_name("templates-2.0.4.json")
ROWS = Path(__file__).with_name("rows-2.0.4.bin")
NIL_VARIABLES = b"\xb1TemplateVariables\xc0"


@pytest.fixture
def fsm() -> Fsm:
    fsm = Fsm()
    fsm.restore([ROWS.read_bytes()])
    return fsm


def test_each_template_grants_what_consuls_preview_shows() -> None:
    recorded = json.loads(PREVIEWS.read_text())
    assert {name: parse_rules(rules) for name, rules in recorded.items()} == {
        name: parse_rules(template.render("web")) for name, template in TEMPLATES.items()
    }


def test_the_ids_of_templates_do_not_stop_a_restore_and_are_kept(fsm: Fsm) -> None:
    assert examine([ROWS.read_bytes()])[1] == []
    assert b"".join(fsm.snapshot()).count(b"TemplateID") == 4


def test_variables_are_never_sent_or_saved_as_nil_and_json_omits_empty_ones(fsm: Fsm) -> None:
    assert ROWS.read_bytes().count(NIL_VARIABLES) == 2
    assert NIL_VARIABLES not in b"".join(fsm.snapshot())
    for table in (TOKENS, ROLES):
        (row,) = table.rows(fsm.store.tables).values()
        assert NIL_VARIABLES not in encode(row)
        assert json_view(row)["TemplatedPolicies"][0] == {"TemplateName": "builtin/dns"}


def test_queries_fill_in_the_default_port_and_the_state_does_not(fsm: Fsm) -> None:
    catalog = fsm.store.catalog
    found = [
        run_to_completion(catalog.check_service_nodes("web")).value[0].service,
        *run_to_completion(catalog.node_dump()).value[0].services,
        catalog.node_services("theirs").value.services["web"],
        catalog.watch_instance("theirs", "web").value,
    ]
    assert [row.port for row in found] == [80] * 4
    assert run_to_completion(catalog.service_nodes("web")).value[0].service_port == 80
    assert catalog.instance("theirs", "web").port == 0
    assert b"\xa4Port\x00\xa5Ports\x92" in b"".join(fsm.snapshot())
