"""All that a person reads at the entrance. There is no I/O here.

Names come from registrations, also those of branches, and she copies the lines into a shell. So a name is
shown only if `SshTarget` reads it as that service, which leaves letters, digits and `_ - .`.
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from ipaddress import ip_address
from itertools import chain, count

from proconsul.domain.acl.redirects import CALLBACK_ADDRESS, CALLBACK_PORT
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.mesh.reach import Presence, ReachedService, ReachList
from proconsul.mesh.entrance.visit import Obstacle, SshTarget, Visitor
from proconsul.util.address import host_port
from proconsul.util.printable import plain_name, plain_text
from proconsul.util.quoting import shell_word

LOGIN = "login"
"""She types this to sign in again."""
NOT_A_SHELL = "This is not a shell. Enter shows your list, and Ctrl-C ends the session.\n"
NOT_THE_ADDRESS = (
    "That is not the address. It begins with http://localhost, and contains `code=`."
    f" To start again, type `{LOGIN}`.\n"
)
NO_LIST = (
    "What you may reach is unknown, because the servers do not respond. Your tunnels may work all the"
    " same.\nEnter tries again.\n"
)
NO_SUCH_PAGE = f"There is no such page. To sign in, open http://{CALLBACK_ADDRESS}/\n"
SIGN_IN_UNDER_WAY = (
    "You have signed in, but this entrance's site has not heard of it yet. Please wait.\n"
)
_SSH_PORT = 22
_PRIVILEGED_PORTS = range(1024)
_UNPRIVILEGED_OFFSET = 8000
_ERROR_CHARS_MAX = 1000
_REASONS = {
    Obstacle.NOT_A_NAME: "{target} is not a name like SERVICE.SITE. Connect without -N to see yours.",
    Obstacle.DENIED: "{target} is not among the names that you may reach. Connect without -N to see them.",
    Obstacle.UNREACHABLE: "The connection to {target} has failed, and the cause is unknown. Try again.",
    Obstacle.SIGN_IN_NEEDED: "You are not signed in. Connect without -N, and open the address that you get.",
    Obstacle.TOO_MANY: "There are too many sessions or connections. Close some, or try again later.",
    Obstacle.NOT_RECORDED: "The entrance cannot record connections now, so it makes none. Tell an administrator.",
    Obstacle.ONLY_FORWARDING: "This entrance only forwards connections. Connect without a command to see how.",
    Obstacle.ACCESS_ENDED: "Your access has ended or has changed. If you cannot connect again, ask an administrator.",
    Obstacle.SIGN_IN_ENDED: "Your sign-in has ended. Connect without -N to sign in again.",
    Obstacle.OUT_OF_TOUCH: "The entrance cannot check who may enter. Try again later, or tell an administrator.",
    Obstacle.STOPPING: "The entrance is stopping. Connect again in a moment.",
}  # fmt: skip
_FAILURES = {
    Presence.UP: "You may reach {target}, but the connection has failed. Try again, or tell an administrator.",
    Presence.DOWN: "You may reach {target}, but it is down. Try again later, or tell an administrator.",
    Presence.UNKNOWN: "The site of {target} does not respond. Try again later, or tell an administrator.",
}  # fmt: skip
_REMARKS = {
    Presence.UP: (),
    Presence.DOWN: ("down",),
    Presence.UNKNOWN: ("unknown, because its site does not respond",),
}


def reason(obstacle: Obstacle, target: SshTarget | None) -> str:
    """Returns one line that says why a request is refused, or a session is ended."""
    return _REASONS[obstacle].format(target=plain_name(target.host) if target else "That")


def failure(presence: Presence, target: SshTarget) -> str:
    """Returns one line that says why a call has failed that her intentions allow."""
    return _FAILURES[presence].format(target=plain_name(target.host))


def no_sign_in(error: Exception) -> str:
    """Returns why a sign-in could not begin, or has failed."""
    cause = plain_text(str(error), _ERROR_CHARS_MAX)
    return f"The sign-in has failed: {cause}\nTo try again, type `{LOGIN}` in your session.\n"


def signed_in(visitor: Visitor, until_s: float) -> str:
    """Returns the message for a sign-in that this entrance knows."""
    return f"You are signed in as {visitor.person} until {_time(until_s)}.\n"


def invitation_to_sign_in(visitor: Visitor, auth_url: str) -> str:
    """Returns the instructions for a sign-in. The caller has checked the address."""
    return (
        f"Sign in as {visitor.person} at this address:\n\n    {auth_url}\n\n"
        f"Unless you have connected with -L {CALLBACK_PORT}:{CALLBACK_ADDRESS}, your browser ends at a"
        " page that does not load.\nPaste the address of that page here:\n"
    )


def welcome(visitor: Visitor, access: SshAccess) -> str:
    """Returns who she is, and until when."""
    text = f"Welcome, {visitor.person}. Your access as {visitor.identity} lasts until {_time(access.expires_s)}.\n"
    if access.auth_method and access.until_s < access.expires_s:
        text += f"Your sign-in and your connections end at {_time(access.until_s)}. To extend that, type `{LOGIN}`.\n"
    return text


def listing(visitor: Visitor, found: ReachList) -> str:
    """Returns what she may reach, with a command for each port."""
    usable = list(filter(_can_be_named, found.services))
    silent = [plain_name(row.datacenter) for row in found.services if row.service == "*"]
    lines = [""]
    if usable:
        lines += ["You may reach:", ""]
        commands = _CommandLines(visitor)
        for row in usable:
            lines += [_heading(row), *(f"    {line}" for line in commands.to(row))]
        lines += [
            "",
            "After -L, point your program at localhost and the first number. One command may have several -L.",
            "If you know this entrance by another name or port, use those.",
        ]
    elif not (found.services or found.is_cut):
        lines.append("There is nothing that you may reach at present. Ask an administrator.")
    if silent:
        lines.append(
            f"Unknown: what else you may reach in {', '.join(silent)}. No response came from there."
        )
    if unusable := len(found.services) - len(usable) - len(silent):
        lines.append(f"Not shown: {unusable} with a name that ssh cannot pass on.")
    if found.is_cut:
        lines.append("This list is not complete. Other names that you may reach work too.")
    lines += ["", "Enter shows the list again. Ctrl-C ends this session."]
    return "".join(f"{line}\n" for line in lines)


def _can_be_named(row: ReachedService) -> bool:
    callee = SshTarget.parse(f"{row.service}.{row.datacenter}", 0).callee
    return callee is not None and (callee.name, callee.datacenter) == (row.service, row.datacenter)


def _heading(row: ReachedService) -> str:
    remarks = [*_REMARKS[row.presence]]
    if row.only_some_requests:
        remarks.append("only some HTTP requests")
    name = f"  {row.service}.{row.datacenter}"
    return f"{name} ({'; '.join(remarks)})" if remarks else name


class _CommandLines:
    """The commands of one list. Each has its own local port, so that she can combine them."""

    def __init__(self, visitor: Visitor) -> None:
        self._user = visitor.user
        self._host = _host_of(visitor)
        self._port = visitor.local_address[1]
        self._taken = {CALLBACK_PORT}

    def to(self, row: ReachedService) -> Iterator[str]:
        name = f"{row.service}.{row.datacenter}"
        for port in row.ports or (None,):
            if port == _SSH_PORT:
                jump = shell_word(f"{self._user}@{host_port((self._host, self._port))}")
                yield f"ssh -J {jump} USER@{name}"
            else:
                tunnel = f"{self._local_port(port or 0)}:{name}:{port or 'PORT'}"
                yield f"ssh -N -p {self._port} -L {tunnel} {shell_word(f'{self._user}@{self._host}')}"

    def _local_port(self, port: int) -> int:
        """Returns a port like the service's own, at which she can listen without being root."""
        wanted = port + _UNPRIVILEGED_OFFSET if port in _PRIVILEGED_PORTS else port
        candidates = chain([wanted], count(_UNPRIVILEGED_OFFSET))
        local = next(candidate for candidate in candidates if candidate not in self._taken)
        self._taken.add(local)
        return local


def _host_of(visitor: Visitor) -> str:
    """SSH does not tell which name she has used. Behind NAT, our own address is of no use to her."""
    ours = visitor.local_address[0]
    is_translated = ip_address(visitor.address[0]).is_global and not ip_address(ours).is_global
    return "HOST" if is_translated else ours


def _time(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%d %H:%M} UTC"
