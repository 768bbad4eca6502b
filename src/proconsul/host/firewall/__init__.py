"""The kernel's firewall: it keeps other local users from our ports, and one address from filling a gateway.

We have tables of our own in nftables. A packet must pass every table, so no rule of other software can
override our refusal. `guards` says what to protect, `rules` writes that in the language of nft(8), `tables`
installs the result, and `watcher` installs it again after a flush.
"""
