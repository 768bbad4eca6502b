"""`keyring -rotate` outlasts a query that gossip did not bring to every member."""

from unittest import mock

import pytest

from proconsul.cli.main import main
from proconsul.client import ApiError, models
from proconsul.domain.error_decoder import decode_error


@pytest.mark.parametrize(
    ("errors", "succeeds"),
    [
        (["4/5 nodes reported success"] * 2, True),
        (["4/5 nodes reported success"] * 3, False),
        (["1/5 nodes reported failure"], False),
    ],
)
def test_the_old_key_is_removed_only_after_all_use_the_new_one(
    monkeypatch: pytest.MonkeyPatch, errors: list[str], succeeds: bool
) -> None:
    client = mock.Mock()
    client.keyring.list.return_value = [models.KeyringResponse(keys={"old": 5})]
    client.keyring.use.side_effect = [*(decode_error(text, ApiError) for text in errors), None]
    monkeypatch.setattr("proconsul.cli.operator.keyring.connect", lambda _: client)
    assert (main(["keyring", "-rotate"]) == 0) is succeeds
    assert client.keyring.remove.called is succeeds
