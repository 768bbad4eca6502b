"""Finds two running copies of one machine, and fences the later one (docs/design/gossip.md).

The fence is checked again at each start. It ends once the machine shares neither its name nor its node ID
with the original. With the managed CA, it needs a key of its own instead, and a server also needs a new ID. A
silent original ends no fence, because it may only be rebooting.

A client's fence does end once the original has left for good. That lets a machine move by an image that boots
shortly before the original is shut down.

These cases escape the check:

- A copy that reaches neither the original nor a server that reaches it looks like a machine that has moved.
- An original that is paused, or needs more than 2 s to respond, counts as unreachable.
- A server's copy that only clients can see is fenced after it has started, and only if it has the same name.
- Without the managed CA, two clients are copies only if they share `last-run.json`. The same holds for
  servers that have TLS without `verify_server_hostname`.

Without any TLS, a program that responds as a server would can fence a server.
"""
