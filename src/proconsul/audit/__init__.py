"""The audit log: who changed what, from where, and with which outcome.

Any machine with an agent's certificate can send RPC to a server, so a log of HTTP alone would be incomplete.
Each agent therefore records what arrives at its own HTTP, server and xDS ports, with the address and the
certificate that it saw. The state machine would miss denials, and would repeat events in a replay. The leader
alone would not see the address of a client whose call a follower forwards, and a client could forge one that
is passed along.

Every request that is not a read is recorded, unless a list says that it is routine. A read is recorded if its
response has a secret (`disclosures`). Fields work the other way round: only those in `objects` are written,
and errors are reduced to fixed phrases. With whole bodies and hashed values, one forgotten field would leak a
secret. An HTTP event takes its object from the RPC that its handler makes, so both share one table.

Each sink has a thread and a bounded queue. No request waits for it, since a full disk would then stop service
discovery. Denials of valid tokens have no rate limit, which would let a flood hide an attempt. Unsuccessful
requests without a valid token have one, because anybody can send them and rotate the writes away.
"""
