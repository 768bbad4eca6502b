"""The messages by which a person signs in at an SSH entrance. None of them carries her token."""

from proconsul.domain.base import GoStruct
from proconsul.domain.options import DCSpecificRequest


class EntranceSignIn(GoStruct, frozen=True):
    """The person who is at the entrance, and at the end the response of her provider."""

    person: str = ""
    state: str = ""
    code: str = ""


class EntranceSignInRequest(DCSpecificRequest, frozen=True):
    """The request of `Entrance.BeginSignIn` and `Entrance.FinishSignIn`."""

    sign_in: EntranceSignIn = EntranceSignIn()
