"""Keeps the services of `services add` in the membership record, for the successor of a machine.

Copies of the files would let a thief choose scripts and paths for root. Keys and config entries would go back
with a restore. Every receiver of the row checks the machine's signature and the form of each value.

A machine declares at most 48 KiB. Its row changes 20 times in a burst, and then once a minute. An unchanged
row causes no write. A change sends about 350 bytes, and 50 to 150 for each instance.
"""
