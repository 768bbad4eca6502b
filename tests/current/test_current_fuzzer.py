"""The differential fuzzer beside today's Consul, with today's commands, kinds and fields.

make explore NAME=current SECONDS=900 CONSUL=/usr/bin/consul ARGS="-k current_fuzzer"
"""

import pytest

from tests.interop.agent_support import current
from tests.interop.test_command_fuzzer import (  # noqa: F401 - pytest collects them
    base,
    follower,
    histories_of_a_terminating_gateway_have_the_same_effect,
    histories_of_peerings_and_exports_have_the_same_effect,
    test_both_programs_take_the_same_letters_for_equal,
    test_every_value_in_every_field_has_the_same_effect,
    test_no_request_harms_a_mixed_quorum,
    test_random_histories_have_the_same_effect,
    test_spellings_of_names_have_the_same_effect,
    unknown_fields_and_states_of_peerings_have_the_same_effect,
)
from tests.interop.test_command_fuzzer import pytestmark as MARKS

pytestmark = [*MARKS, pytest.mark.nightly, pytest.mark.given("CONSUL")]


@pytest.fixture(scope="module")
def consul() -> tuple[str, ...]:
    return current()


test_histories_of_peerings_and_exports = histories_of_peerings_and_exports_have_the_same_effect
test_histories_of_a_terminating_gateway = histories_of_a_terminating_gateway_have_the_same_effect
test_unknown_fields_and_states = unknown_fields_and_states_of_peerings_have_the_same_effect
