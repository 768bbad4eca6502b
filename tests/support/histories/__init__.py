"""Random histories of operations and accidents in a simulated federation, and what must hold after them.

docs/testing.md says how to play them. `generator` has the steps of each family. `invariants` says what must
hold in all of them, and `routes`, `branches`, `sites`, `innocent`, `intent` and `replication` add to that.

Histories leave out the following.

Deployments:

- One's own CA, no TLS, no ACLs, Vault, federation without gateways, Consul's agents, and mixed versions.
- More than four datacenters, more than about fifteen machines, IPv6, and host names as addresses.

Combinations of steps:

- More than two commands at once, and an accident during a command. Accidents do hit what continues
  afterwards: rotations, joins, replication and writes.
- Commands at a deposed primary, and revocations in a secondary. The operator always turns to the datacenter
  that was promoted last.
- Revoking a server whose datacenter has no other quorum, or any server while another voter there has lost
  its state.
- `peers.json` with more than two survivors or with survivors of different generations, `skip-entry`, and
  `follow-primary`.
- A lost datacenter without a snapshot, or a lost primary without one from after its promotion. If an old
  one is refused, the newest is used.
- A snapshot of another datacenter, a disk that returns only in part, and unrelated clusters that share a
  CA.
- Rotating gossip keys by hand, `rotate -skip`, revoking invitations, graceful leaves during faults, and
  restores from encrypted snapshots.
- The return of a dead machine whose replacement was refused at first.
- Expiry by the passing of time. Certificates expire only by clock jumps and skipped time.

Relays:

- Links that are slow, lose only some packets, flap, or reset connections. A one-way failure spares the
  responses to the other side's connections.
- Traffic between some pairs while another pair has no route, or while another kind of fault lasts. Loops
  are checked at all times.
- The gateway mode `remote`, and a gateway's address that passes to another datacenter.
- Packets of health checks. A check follows the firewalls and each Envoy's resources in one instant, without
  jitter, and a cluster needs no warming.

The operator's intent:

- Concurrent commands whose order matters, an accident during a command, and a write at a deposed primary.
- A restore without a choice whose differences may or may not count as access, and `-access=keep` in a
  primary whose shared prefixes have changed.
- A site that gets an intermediate state when it returns. Its gateway restarts, so it sees only the present
  one.
- Promoting or restoring a primary that lacks a copy of the shared keys, and so suspended or diverged
  copies. Locks on keys.
- Other kinds of entries, HTTP permissions, peers, gateways of services, `connect dial`, and a default
  policy of `allow`.
- Checkouts in git, a second checkout that may be applied, moved directories, directories of 0.3.0, and
  tokens that may write only some entries.
- Deleted tokens of services, `-keep-connections`, hostile callers, revoked servers, and datacenters with
  several servers.
- Open connections to a withdrawn or revoked sidecar, and those that an absent site or relay has carried.

Attacks:

- Forged gossip and Raft messages. Only a branch forges membership messages, and uses a management token.
- Branches together with the steps from seed 100000, changes of relays, or clock jumps. Branches that
  collude, flood, or lie for longer than one step.
- Attacks on a datacenter that `confine` has reported under `Not yet`, until the confinement reaches it.
  They would succeed.
- Secrets inside encrypted gossip, and the confinement of a former primary.
- Calls to or by the sidecars of a revoked machine, and by those of a removed datacenter whose name was
  invited again. Histories with branches check that their certificates are refused.
- Calls to a sidecar whose own token a restore has deleted. It keeps its last rules until it gets a new one,
  as the status demands.

The model:

- Races between threads, CPU time, backpressure, random packet loss, and DNS over UDP.
- Torn or unsynced writes: a power failure keeps all that was written. A full disk refuses only Raft's log
  and writes that are synced.
- The splicer's frames and resets. Its sessions, spares and budgets are the real code.
- Envoy's gRPC stream, HTTP filters, outlier detection and draining.
- Long-lived connections between services, except in the histories of the operator's intent. Elsewhere each
  call opens a new one, between one random pair of datacenters.
- Moments between the checks. Thieves attack after each step, and a green status is compared with reality
  only after the faults end.
"""
