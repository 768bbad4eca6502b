"""An error keeps its class across RPC, and no other module searches messages."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import proconsul
from proconsul.domain import error_decoder as decoder
from proconsul.domain import errors
from proconsul.domain.error_decoder import remote_error, wrap_error
from proconsul.interfaces.http.errors import translate
from proconsul.raft.core.types import LeadershipLost, NotLeader, TransferInProgress
from proconsul.raft.errors import ApplyTimeout
from proconsul.runtime.clients import BusyError, PoolFullError
from proconsul.util.errors import ProconsulError, RemoteError
from proconsul.wire.memberlist_crypto import NO_KEY_FITS

OTHER_DECODERS = {
    "domain/base.py": "msgspec",
    "domain/golang/parse.py": "msgspec",
    "mesh/builtin_proxy/inbound.py": "the reason of an authorization, for which Consul has only a text",
    "mesh/ca/vault_provider.py": "Vault",
    "mesh/xds/subscriptions.py": "Envoy",
    "peering/protocol.py": "the stream of a peer, for which Consul has only texts",
    "raft/snapshot_archive.py": "gzip",
    "raft/store.py": "LMDB",
}
"""These modules translate the errors of something that has no classes for them."""


@pytest.mark.parametrize(
    "prefix",
    [
        "",
        "rpc error making call: rpc error making call: ",
        'can\'t read service "web": ',
        "1 error occurred:\n\t* ",
        "rpc error: code = Unknown desc = ",
    ],
)
def test_every_error_with_a_fixed_message_is_decoded_also_if_wrapped(prefix: str) -> None:
    for kind in vars(errors).values():
        if message := getattr(kind, "__dict__", {}).get("MESSAGE"):
            error = remote_error(prefix + message)
            assert isinstance(error, kind)
            assert isinstance(error, RemoteError)
            assert str(error) == prefix + message


@pytest.mark.parametrize(
    ("sent", "kind"),
    [
        (NotLeader(), decoder.NotExecutedError),
        (TransferInProgress(), decoder.NotExecutedError),
        (errors.RetryElsewhereError(), decoder.NotExecutedError),
        (LeadershipLost(), decoder.UndecidedError),
        (ApplyTimeout("apply"), decoder.UndecidedError),
        (errors.CannotReportError("s1", "1.8.7"), errors.CannotReportError),
        (errors.OutcomeUnknownError("x" * 100_000), errors.OutcomeUnknownError),
        (NO_KEY_FITS, decoder.GossipKeyError),
        (
            "1 error occurred:\n\t* WAN error: 2/3 nodes reported success",
            decoder.SilentMembersError,
        ),
        ("policy does not exist: ACL not found", decoder.AclRowMissingError),
    ],
)
def test_errors_without_a_fixed_message_are_decoded(sent: object, kind: type[Exception]) -> None:
    assert isinstance(remote_error(str(sent)), kind)


def test_any_cause_can_be_combined_with_the_other_classes() -> None:
    rest = (
        f"UUID not initialized cannot store remote state is {NO_KEY_FITS} {LeadershipLost()}: EOF"
    )
    for kind in decoder.CAUSES:
        error = remote_error(f"rpc error making call: {kind.MESSAGE}: {rest}")
        assert isinstance(wrap_error("failed", error, errors.DomainError), kind)


@pytest.mark.parametrize(
    "message",
    [
        str(errors.MissingPermissionError("key:read", "a: No cluster leader")),
        'invalid session "a\\": No cluster leader"',
        "Cannot modify non-existent intention: 'a: No cluster leader'",
        "invalid config entry kind: No cluster leader",
        "no such node No cluster leader",
        'rpc error making call: invalid key "timeout"',
    ],
)
def test_a_name_from_the_request_does_not_change_the_class(message: str) -> None:
    assert not isinstance(remote_error(message), errors.NoLeaderError | decoder.UndecidedError)


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (errors.AclNotFoundError(), 403),
        (wrap_error("no defaults", errors.PermissionDeniedError(), ProconsulError), 403),
        (errors.RateExceededError(), 429),
        (errors.RateLimitedError(), 429),
        (errors.OverBudgetError("(1 s)"), 429),
        (errors.RetryLaterError(), 503),
        (BusyError(), 503),
        (PoolFullError("no slot"), 500),
        (errors.OutcomeUnknownError(str(BusyError())), 500),
        (errors.DomainError('invalid name "Permission denied"'), 500),
    ],
)
def test_servers_and_clients_respond_with_the_same_status(error: Exception, status: int) -> None:
    assert translate(error).status == translate(remote_error(str(error))).status == status


def test_a_busy_server_is_not_taken_for_this_agent_being_busy() -> None:
    assert not isinstance(remote_error(str(BusyError())), BusyError)


_TEXT = r"(?:str\((?:[\w.]*(?:error|failure|cause)|e|exc|err)\)|[\w.]*(?:error|reason|\.what))"
_CONSTANT = r"""(?:["']|[\w.]*[A-Z_]{4}\b)"""


def searches(source: str) -> Iterator[str]:
    """Yields the expressions that search the message of an error, or compare it with a constant."""
    aliases = re.findall(r" (\w+) :?= str\(\w*error\)", source) if "= str(" in source else []
    text = rf"(?:{'|'.join([_TEXT, *aliases])})(?:\.lower\(\))?(?![\w(])"
    pattern = re.compile(
        rf"{_CONSTANT}(?: not)? in {text}(?!\.)| in (?=str\(){text}|{text}\.(?:startswith|endswith|find)\("
        rf"|(?=str\(){text} [!=]= {_CONSTANT}|\.(?:search|match|fullmatch)\((?:.*, )?{text}\)"
        r"|\.(?:MESSAGE|SUFFIX)(?: not)? in "
    )
    for line in source.splitlines():
        is_suspect = any(
            word in line for word in ("err", "str(", "reason", ".what", "Error", *aliases)
        )
        if is_suspect and pattern.search(line):
            yield line.strip()


@pytest.mark.parametrize(
    "code",
    [
        'if "denied" not in str(error):',
        "if str(error) == NOT_FOUND:",
        'if str(error).startswith("x"):',
        "if NoLeaderError.MESSAGE in body:",
        'if "denied" in problem.reason:',
        'if re.search("x", str(error)):',
        ' text = str(error)\n if "x" in text:',
    ],
)
def test_the_guard_finds_the_usual_searches(code: str) -> None:
    assert list(searches(code))


@pytest.mark.ci
def test_only_decoders_search_the_messages_of_errors() -> None:
    root = Path(proconsul.__file__).parent
    found = {
        name: lines
        for path in root.rglob("*.py")
        if not (name := path.relative_to(root).as_posix()).startswith("testing/")
        and (lines := list(searches(path.read_text())))
    }
    assert OTHER_DECODERS.keys() <= found.keys()
    new = {name: lines for name, lines in found.items() if name not in OTHER_DECODERS}
    assert not new, "catch a class of domain/errors.py, and add new ones to domain/error_decoder.py"


@pytest.mark.parametrize("message", ["rpc error making call: Must provide key", "invalid timeout"])
def test_a_refusal_is_not_mistaken_for_a_lost_response(message: str) -> None:
    assert not isinstance(remote_error(message), decoder.UndecidedError)
