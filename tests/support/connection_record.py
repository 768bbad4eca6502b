"""Connections for an entrance's recorder."""

from proconsul.domain.diagnosis.connections import ConnectionOutcome
from proconsul.mesh.entrance.recorder import ConnectionRecorder, RecordTicket
from proconsul.mesh.entrance.visit import SshTarget, Visitor

KEY = "SHA256:laptop"


async def start(
    recorder: ConnectionRecorder,
    person: str = "carl",
    host: str = "plc.factory1",
    identity: str = "contractor",
) -> RecordTicket:
    visitor = Visitor(person, identity, KEY, ("192.0.2.7", 50_000), ("192.0.2.1", 2222))
    return await recorder.start(visitor, SshTarget.parse(host, 502))


def finish(recorder: ConnectionRecorder, ticket: RecordTicket) -> None:
    recorder.end(ticket, ConnectionOutcome.ANSWERED, sent=12, received=34)
