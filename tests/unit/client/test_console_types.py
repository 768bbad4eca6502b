"""The TypeScript types that are generated for the console."""

import pytest

from scripts.client.typescript import API_TYPES, generate_types


@pytest.mark.ci
def test_the_types_are_current_and_only_omitted_fields_are_optional() -> None:
    generated = generate_types()
    assert API_TYPES.read_text() == generated, "run `make client`"
    policy = generated.partition("interface ACLPolicy {")[2].partition("}")[0]
    assert "  Name: string;" in policy  # A request may omit it, but every response has it.
    assert "  Datacenters?: string[] | null;" in policy
