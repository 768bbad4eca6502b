"""What we credit Consul 2.0.4 with, against recordings of it (tests/current/test_current_fields.py)."""

import lzma
from pathlib import Path
from typing import Any

import msgpack
import pytest

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_16, CONSUL_2_0_4
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.state.fsm import Fsm
from proconsul.state.portability import unshareable
from proconsul.util.steps import run_to_completion
from tests.interop.replica_support import differences
from tests.support import every_field

LATER = CONSUL_2_0_4.capabilities & ~CONSUL_1_16.capabilities
DERIVED_OR_ENTERPRISE = (
    ".Hash",
    ".Protocol",
    ".TemplateID",
    ".Namespace",
    ".Partition",
    ".SamenessGroup",
)
LACKING = {
    # Config entries keep these, and report them as without effect.
    "HTTPFilters.ExtProc", "HTTPService.TLS", "TCPService.TLS", "ServiceConfigEntry.RateLimits",
    "ProxyConfigEntry.FailoverPolicy", "ProxyConfigEntry.PrioritizeByLocality",
    "ServiceResolverConfigEntry.PrioritizeByLocality", "ServiceResolverFailover.Policy",
    # The catalog drops these. Several ports in the mesh are a feature of Enterprise.
    "ConnectProxyConfig.LocalServicePorts", "Upstream.DestinationPort",
}  # fmt: skip


def recording(name: str) -> Any:
    path = Path(__file__).with_name(f"{name}.msgpack.xz")
    return msgpack.unpackb(lzma.decompress(path.read_bytes()))


@pytest.fixture(scope="module")
def led_by_consul() -> tuple[Fsm, bytes]:
    """Returns our replica of the log that Consul wrote, and Consul's snapshot of the result."""
    log, state = recording("led_by_consul")
    fsm = Fsm()
    for index, command in log:
        fsm.apply(index, command)
    return fsm, state


def test_it_is_credited_with_exactly_the_fields_that_it_has_kept() -> None:
    every_field.assert_credited(CONSUL_2_0_4, *recording("every_field"))


def test_each_credited_kind_and_capability_was_tried() -> None:
    kinds = {kind for kind, struct in ENTRY_TYPES.items() if CONSUL_2_0_4.has(struct.NEEDS)}
    assert kinds == every_field.KINDS
    shown = Capability.NONE
    for leaf in every_field.leaves(recording("every_field")[0]):
        shown |= leaf.needs
    assert LATER in shown


def test_it_stores_no_field_that_we_lack_without_a_reason() -> None:
    found = every_field.undeclared(recording("every_field")[1])
    assert {name for name in found if not name.endswith(DERIVED_OR_ENTERPRISE)} == LACKING


def test_replaying_its_log_gives_its_snapshot(led_by_consul: tuple[Fsm, bytes]) -> None:
    fsm, state = led_by_consul
    assert not (found := differences(b"".join(fsm.snapshot(CONSUL_2_0_4)), state)), found


def test_its_snapshot_returns_whole_only_if_it_is_saved_for_it(
    led_by_consul: tuple[Fsm, bytes],
) -> None:
    _, state = led_by_consul
    assert not (found := differences(every_field.as_saved_for(CONSUL_2_0_4, state), state)), found
    safe = every_field.leaves(every_field.as_saved_for(CONSUL_1_16, state))
    assert not [leaf for leaf in safe if leaf.path.endswith(("Contains", "certificate.PrivateKey"))]


def test_nothing_that_it_wrote_itself_keeps_it_from_joining(
    led_by_consul: tuple[Fsm, bytes],
) -> None:
    tables = led_by_consul[0].store.tables
    assert run_to_completion(unshareable(tables, CONSUL_1_16))
    assert not run_to_completion(unshareable(tables, CONSUL_2_0_4))
