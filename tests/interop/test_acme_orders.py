"""The ACME client against Pebble: what an operator reads when an order fails."""

from collections.abc import Iterator

import pytest

from proconsul.dev.ports import free_port
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.mesh.edge.acme.client import AcmeClient
from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.pki.agent_ca import new_key
from tests.support.pebble import Pebble

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pebble]:
    with Pebble(tmp_path_factory.mktemp("pebble"), http_port=free_port()) as pebble:
        yield pebble


@pytest.mark.parametrize(
    ("address", "fields", "message"),
    [
        ("127.0.0.1", {"Email": "ops@shop.test"}, "validate shop.test: .*refused.* their port 80"),
        ("", {}, "validate shop.test: .*resolve.* AAAA records"),
        ("", {"CABundle": ""}, "is not trusted: .* into CABundle"),
        ("", {"Directory": "https://127.0.0.1:1/dir"}, "must reach the CA"),
    ],
)
async def test_a_failure_names_its_cause_and_the_remedy(
    ca: Pebble, address: str, fields: dict[str, str], message: str
) -> None:
    ca.resolve_to(address)
    client = AcmeClient(from_map(ca.entry("shop", "shop.test") | fields).normalize(), new_key())
    for _ in range(2):  # The second order finds the account of the first.
        with pytest.raises(OrderError, match=message):
            await client.order(new_key())
