"""An agent exits only for an address that has replaced its own, and only under systemd.

See docs/design/tunnels.md.
"""

from ipaddress import ip_address
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.app import address_change
from proconsul.config import sockaddr
from proconsul.util.errors import ConfigError

OWN = "10.0.0.1"
NEW = "10.0.0.2"
VIRTUAL = "10.0.0.100"


class StillRunningError(Exception):
    """The history has ended, and the agent has not exited."""


@pytest.mark.parametrize(
    ("history", "notify_socket", "successor"),
    [
        ([[OWN], [], [NEW]], "/run/notify", NEW),
        ([[OWN], [], [OWN]], "/run/notify", None),
        ([[OWN], [NEW, OWN]], "/run/notify", None),
        ([[OWN], [OWN, VIRTUAL], [VIRTUAL], [OWN]], "/run/notify", None),
        ([[OWN, VIRTUAL], [VIRTUAL], [NEW, VIRTUAL]], "/run/notify", NEW),
        ([[OWN], [NEW]], "", None),
    ],
    ids=["move", "flap", "addition", "flap with a VIP", "move with a VIP", "no supervisor"],
)
async def test_only_a_move_under_systemd_ends_the_agent(
    monkeypatch: pytest.MonkeyPatch,
    history: list[list[str]],
    notify_socket: str,
    successor: str | None,
) -> None:
    states = [state for state in history for _ in range(address_change.CHECKS_PER_LISTING)]

    async def advance(_seconds: float) -> None:
        states.pop(0)
        if not states:
            raise StillRunningError

    def load_config(_argv: object) -> Any:
        if not states[0]:
            raise ConfigError("no address")
        addresses = SimpleNamespace(bind=states[0][0])
        return SimpleNamespace(config=SimpleNamespace(argv=(), addresses=addresses))

    def interfaces() -> list[sockaddr.Interface]:
        return [sockaddr.Interface("lan", ip_address(host), True) for host in states[0]]

    with monkeypatch.context() as patch:
        patch.setenv("NOTIFY_SOCKET", notify_socket)
        patch.setattr("asyncio.sleep", advance)
        patch.setattr(sockaddr, "interfaces", interfaces)
        patch.setattr(address_change, "load_config", load_config)
        patch.setattr(address_change, "can_bind", lambda host: host in states[0])
        try:
            found = await address_change.wait_for_new_address(load_config(()).config)
        except StillRunningError:
            found = None
    assert found == successor
