"""Which token and which admin interface root uses for a proxy."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from proconsul.host.drain.instance import ProxiedInstance
from proconsul.host.services import proxies


@pytest.mark.parametrize("given", ["", "given"])
@pytest.mark.parametrize(
    ("service_id", "token", "has_admin"),
    [
        ("web", "of-web", True),
        ("mesh-gateway", "of-gateway", True),
        ("by-hand", "registered", False),
        ("emptied", "", False),
        ("management", "", False),
        ("web/../management", "", False),
    ],
)
def test_a_proxy_is_drained_with_the_given_token_or_with_its_own(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    given: str,
    service_id: str,
    token: str,
    has_admin: bool,
) -> None:
    (tmp_path / "tokens").mkdir()
    for name, secret in {
        "service-web": "of-web",
        "service-emptied": "",
        "gateway": "of-gateway",
        "management": "root",
    }.items():
        (tmp_path / "tokens" / name).write_text(f"{secret}\n")
    config = Mock(
        data_dir=tmp_path, service_definitions=[{"Name": "by-hand", "Token": "registered"}]
    )
    machine = Mock(folder=tmp_path, directory=tmp_path, config=config)
    machine.client = lambda secret: f"client with {secret}"
    machine.agent = lambda kind: machine.client(kind.name)
    find = Mock(return_value=ProxiedInstance(Mock(), Mock(), (service_id,)))
    monkeypatch.setattr(ProxiedInstance, "find", find)

    instance, admin_address = proxies.locate(machine, service_id, given)

    find.assert_called_once_with(machine.client(given or "DNS"), service_id)
    assert instance.client == machine.client(given or token)
    assert bool(admin_address) is has_admin


@pytest.mark.parametrize("with_sidecar", [["web-1"], ["web-1", "web"]])
def test_maintenance_never_takes_an_id_for_the_name_of_another_service(
    tmp_path: Path, with_sidecar: list[str]
) -> None:
    names = {"web-1": "web", "web": "other"}
    services = {key: Mock(id=key, service=name, kind="") for key, name in names.items()}
    for key in with_sidecar:
        proxy = Mock(destination_service_id=key, destination_service_name=names[key])
        services[f"{key}-proxy"] = Mock(id=f"{key}-proxy", kind="connect-proxy", proxy=proxy)
    definitions = [{"ID": key, "Name": name, "Token": f"of-{name}"} for key, name in names.items()]
    machine = Mock(folder=tmp_path, config=Mock(service_definitions=definitions, data_dir=tmp_path))
    machine.agent().agent.services.return_value = services

    for key, name in names.items():
        proxies.maintenance_client(machine, key)
        machine.client.assert_called_with(f"of-{name}")
