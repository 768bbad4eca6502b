"""The sentences that a person reads at the entrance, apart from her list. There is no I/O here.

Text from others passes `plain_name` or `plain_text`, so it has neither terminal escapes nor shell syntax.
"""

import re
from collections.abc import Iterable
from datetime import UTC, datetime

from proconsul.client import ApiError
from proconsul.domain.acl.redirects import CALLBACK_ADDRESS, CALLBACK_PORT
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.mesh.reach import Presence, ReachedService
from proconsul.mesh.entrance.visit import DeclinedCall, Obstacle, SshTarget, Visitor
from proconsul.util.printable import plain_name, plain_text

LOGIN = "login"
"""She types this to sign in again."""
NOT_A_SHELL = "This is not a shell. Enter shows your list, and Ctrl-C ends the session.\n"
NO_LIST = (
    "What you may reach is unknown, because the servers do not respond. Your tunnels may work all the"
    " same.\nEnter tries again.\n"
)
NOT_THE_ADDRESS = (
    f"You are not signed in. Paste the address that begins with http://{CALLBACK_ADDRESS}, or type"
    f" `{LOGIN}` to start again.\n"
)
NO_SUCH_PAGE = f"There is no such page. To sign in, open http://{CALLBACK_ADDRESS}/\n"
SIGN_IN_IN_FLIGHT = "You have signed in, but this site has not heard of it yet. Wait a moment.\n"

_ERROR_CHARS_MAX = 1000
_FOR_PROGRAMS = re.compile(r"^(rpc error making call: |Permission denied: )+")
_LATER = "Try again later, or tell an administrator."
_NOT_LISTED = "{target} is not among the names that you may reach. Connect without -N to see them."
_REASONS = {
    Obstacle.NOT_A_NAME: "{target} is not a name like SERVICE.SITE. Connect without -N to see yours.",
    Obstacle.UDP: "{target} speaks UDP, but SSH forwards only TCP.",
    Obstacle.DENIED: _NOT_LISTED,
    Obstacle.DENIED_OR_MISSING: _NOT_LISTED,
    Obstacle.WRONG_PORT: "You may not reach the port {port} of {target}, but only: {ports}.",
    Obstacle.DOWN: "You may reach {target}, but it is down. " + _LATER,
    Obstacle.SITE_SILENT: "The site of {target} does not respond. " + _LATER,
    Obstacle.UNREACHABLE: "The connection to {target} has failed for an unknown reason. " + _LATER,
    Obstacle.SIGN_IN_NEEDED: "You are not signed in. Connect without -N, and open the address that you get.",
    Obstacle.TOO_MANY: "There are too many sessions or connections. Close some, or try again later.",
    Obstacle.NOT_RECORDED: "The entrance makes no connections while it cannot record them. "
    + _LATER,
    Obstacle.ONLY_FORWARDING: "This entrance only forwards. Connect without a command to see how.",
    Obstacle.ACCESS_ENDED: "Your access has ended or changed. If you cannot reconnect, ask an administrator.",
    Obstacle.SIGN_IN_ENDED: "Your sign-in has ended. Connect without -N to sign in again.",
    Obstacle.OUT_OF_TOUCH: "The entrance cannot check who may enter. " + _LATER,
    Obstacle.STOPPING: "The entrance is stopping. Connect again in a moment.",
}


def reason(obstacle: Obstacle, target: SshTarget | None, ports: Iterable[int] = ()) -> str:
    """Returns one line that says why a request is refused, or a session is ended."""
    return _REASONS[obstacle].format(
        target=plain_name(target.host) if target else "The target",
        port=target and target.port,
        ports=", ".join(map(str, ports)),
    )


def declined(obstacle: Obstacle, target: SshTarget, ports: Iterable[int] = ()) -> DeclinedCall:
    """Returns an obstacle with its line. `ports` are the allowed ones, for `WRONG_PORT`."""
    return DeclinedCall(obstacle, reason(obstacle, target, ports))


def failure(service: ReachedService, target: SshTarget) -> DeclinedCall:
    """Returns why a call has failed that her intentions allow."""
    if service.is_udp_only:
        return declined(Obstacle.UDP, target)
    if service.checks_port and target.port not in service.ports:
        return declined(Obstacle.WRONG_PORT, target, service.ports)
    if service.presence is Presence.UP:
        message = (
            f"You may reach {plain_name(target.host)}, but the connection has failed. {_LATER}"
        )
        return DeclinedCall(Obstacle.UNREACHABLE, message)
    is_down = service.presence is Presence.DOWN
    return declined(Obstacle.DOWN if is_down else Obstacle.SITE_SILENT, target)


def welcome(access: SshAccess) -> str:
    """Returns who she is, and until when."""
    expiry = _time(access.expires_s)
    text = f"Welcome, {access.name}. Your access as {access.identity} lasts until {expiry}.\n"
    if access.until_s < access.expires_s:
        text += (
            f"Your sign-in ends at {_time(access.until_s)}, and your connections with it."
            f" To extend it, type `{LOGIN}`.\n"
        )
    return text


def invitation_to_sign_in(visitor: Visitor, auth_url: str) -> str:
    """Returns the instructions for a sign-in. The caller has checked the address."""
    return (
        f"Sign in as {visitor.person} at this address:\n\n    {auth_url}\n\n"
        f"Unless you have connected with -L {CALLBACK_PORT}:{CALLBACK_ADDRESS}, your browser ends at a"
        " page that does not load.\nPaste the address of that page here:\n"
    )


def no_sign_in(error: Exception) -> str:
    """Returns why a sign-in could not begin, or has failed."""
    message = error.body if isinstance(error, ApiError) and error.body else str(error)
    cause = plain_text(_FOR_PROGRAMS.sub("", message).strip(), _ERROR_CHARS_MAX)
    return f"The sign-in has failed: {cause}\nTo try again, type `{LOGIN}` in your session.\n"


def signed_in(visitor: Visitor, until_s: float) -> str:
    """Returns the message for a sign-in that this entrance knows."""
    return f"You are signed in as {visitor.person} until {_time(until_s)}.\n"


def _time(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M} UTC"
