"""Decides whether a server serves a call, lets it wait, or refuses it.

A server may be unfit to answer. It may have lost its state, have an outdated membership record, or have been
replaced without knowing it. An answer could then tell callers that their tokens and services do not exist, or
acknowledge a write that is lost. But the calls that repair such a server have to pass. So each method
declares its exemptions in `rpc.methods`, and `decide` combines them with the sender and the server's
condition.

A call is decided again at each `CallStage`, since the condition may change meanwhile. Within a stage, the
first matching row decides, and the call is served if none matches:

    stage       situation                                                                  result
    IDENTIFY    the sender is not of another datacenter, or the server has lost its state  served
                the method `accepts_old_record`, or is a read that any server answers      served
                the server has an old record, which may lack a confinement                 waits
                the record excludes the sender                                             denied
    RECEIVE     the sender may not call the method (`_forbidden`)                          denied
                the server is unfit for it (`_unfit_state`)                                no leader
    FORWARD     the server was just deposed, and it is a write from another process        `DeposedError`
    HANDLE      the server is unfit for the method (`_unfit_state`)                        no leader
                it may be replaced, and the method `is_protected`                          waits
    SHARE       the primary is handing its role over, and the method `is_fenced`           waits

The wait at HANDLE lasts until another datacenter is reached, which takes a gateway, or until its own time
limit. So an urgent request, such as a gateway's registration, does not wait there. Neither does any call to a
server that has lost its state, and so has no gateway. The other two waits end with an error after
`rpc_hold_timeout`.

`decide` is pure, and names no method. `rpc.gate` collects its arguments and waits. ACLs, quotas and limits of
memory are checked elsewhere.

See docs/design/consensus.md, docs/design/branches.md.
"""

from enum import Enum, auto

from msgspec import Struct

from proconsul.domain.errors import DeposedError, DomainError, NoLeaderError, PermissionDeniedError
from proconsul.domain.federation.promotion import HANDOVER_S
from proconsul.rpc.from_branch import rules
from proconsul.rpc.table import Access, Method, Routing

RECOVERY_WAIT_S = 45.0
"""How long a datacenter that was set up from a snapshot waits for the others' membership records."""


class CallStage(Enum):
    """What a server is about to do with a call. Its condition may change from one stage to the next."""

    IDENTIFY = auto()
    """Look up the sender in the membership record."""
    RECEIVE = auto()
    """Decode and route a call from the network."""
    FORWARD = auto()
    """Send it to this datacenter's leader."""
    HANDLE = auto()
    """Answer it on this server."""
    SHARE = auto()
    """Change data that the primary owns."""


class CallSender(Struct, frozen=True, gc=False):
    """What a server knows about the origin of a call."""

    is_this_process: bool = False
    is_server: bool = False
    """True if it has a server's certificate, or if this server does not verify that."""
    is_listed: bool = False
    """True if its key is that of an active machine in the membership record."""
    is_remote: bool = False
    """True if it has a certificate of another datacenter."""
    is_bystander: bool = False
    """True if it has a certificate, but is neither a server nor a gateway of this datacenter."""
    exclusion: str = ""
    """Describes the sender if the record excludes it, as after a revocation."""
    branch: str = ""
    is_urgent: bool = False
    """True if its request satisfies `Method.is_urgent`."""


class ServerCondition(Struct, frozen=True, gc=False):
    """All that can keep a server from serving. The defaults are those of an ordinary day."""

    datacenter: str = ""
    has_old_record: bool = False
    """True from the start until the log, a local server or the primary has supplied the record."""
    emptiness: str = ""
    """The message for callers if it leads a primary that has lost its state."""
    awaited: tuple[str, ...] = ()
    """The datacenters whose records a recovery from a snapshot waits for."""
    replacement: str = ""
    """The message for callers if it is revoked, or leads a superseded generation."""
    may_be_replaced: bool = False
    """True for some seconds after the start or a pause, until it reaches another datacenter."""
    is_deposed: bool = False
    """True if another server has just taken the leadership from it."""
    next_primary: str = ""
    """The datacenter to which this primary is handing its role over."""


class Wait(Struct, frozen=True):
    """The call has to be decided again later."""

    timeout_error: DomainError | None
    """The error after `rpc_hold_timeout`. None if the cause has its own time limit."""


type Decision = Wait | DomainError | None
"""None serves the call, and an error refuses it."""


def decide(
    method: Method, sender: CallSender, state: ServerCondition, stage: CallStage
) -> Decision:
    """Returns None to serve the call, `Wait`, or the error with which to refuse it."""
    if stage is CallStage.HANDLE:
        # An empty primary can have no gateway, so it would wait in vain.
        can_wait = not (state.emptiness or sender.is_urgent)
        must_confirm = state.may_be_replaced and method.is_protected and can_wait
        return _unfit_state(method, sender, state) or (Wait(None) if must_confirm else None)
    if stage is CallStage.RECEIVE:
        return _forbidden(method, sender) or _unfit_state(method, sender, state)
    if stage is CallStage.FORWARD:
        # The write may have been buffered while this server was paused or cut off. If its sender has
        # given up, it would overwrite newer values. A sender that still waits repeats it.
        is_late = state.is_deposed and not (method.is_read or sender.is_this_process)
        return DeposedError() if is_late else None
    if stage is CallStage.IDENTIFY:
        return _unidentified(method, sender, state)
    if state.next_primary and method.is_fenced:
        message = (
            f"nothing was written, because {state.next_primary} is being promoted to the primary "
            f"datacenter: try again, it takes at most {HANDOVER_S:g} s"
        )
        return Wait(DomainError(message))
    return None


def _unidentified(method: Method, sender: CallSender, state: ServerCondition) -> Decision:
    """Decides a call from another datacenter, whose sender only a current membership record can identify.

    An old record may not show that the sender has become a branch. If this server forwarded the call, the
    leader would take it for that of a full member.
    """
    is_local_read = method.is_read and method.route in (Routing.HERE, Routing.DATACENTER)
    # A server without state refuses the call later, with a better error.
    if not sender.is_remote or is_local_read or method.accepts_old_record or state.emptiness:
        return None
    if state.has_old_record:
        return Wait(NoLeaderError())
    if sender.exclusion:
        return PermissionDeniedError(f"the call comes from {sender.exclusion}")
    return None


def _forbidden(method: Method, sender: CallSender) -> PermissionDeniedError | None:
    """Returns the error if the sender may not call the method, or None.

    The first matching row decides, and the call is allowed if none matches:

        the sender                                               result
        is this process                                          allowed
        is a branch                                              allowed only if the method has `branch`
        is not listed, and the method `needs_listing`            denied
        is not a server, and the method is only for servers      denied
    """
    if sender.is_this_process:
        return None
    if sender.branch:
        return None if method.branch else rules.refusal(sender.branch, f"call {method.name}")
    if method.needs_listing and not sender.is_listed:
        return PermissionDeniedError(f"only listed machines may call {method.name}")
    if not sender.is_server and method.access is Access.SERVERS:
        return PermissionDeniedError("this call needs the certificate of a server")
    return None


def _unfit_state(
    method: Method, sender: CallSender, state: ServerCondition
) -> NoLeaderError | None:
    """Returns the error if the server's condition rules the method out, or None.

    The error says that there is no leader, so callers keep their cached data and try again. The first
    matching row decides:

        situation                                           result
        it is replaced, and the method `is_protected`       refused, even if the request is urgent
        the method does not have `needs_state`              served
        it has lost its state (`emptiness`)                 refused, unless this process calls a method
                                                            that `refills_state`
        a recovery waits for others (`awaited`)             refused if the method `awaits_recovery`,
                                                            or if the sender `is_bystander`
    """
    if state.replacement and method.is_protected:
        return NoLeaderError(state.replacement)
    if not method.needs_state:
        return None
    if state.emptiness:
        is_remedy = method.refills_state and sender.is_this_process
        return None if is_remedy else NoLeaderError(state.emptiness)
    if state.awaited and (method.awaits_recovery or sender.is_bystander):
        name = state.datacenter
        return NoLeaderError(
            f"{name} was set up from a snapshot, and waits up to {RECOVERY_WAIT_S:g} s for"
            f" {', '.join(state.awaited)}: start a gateway of {name}, and try again"
        )
    return None
