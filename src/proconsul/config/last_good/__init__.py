"""The copy of an operator's configuration files with which the agent last worked.

`app/fallback.py` decides when the copy is used.

SSH to a site goes through its agent, so a typo and a power cut must not keep that agent from starting. The
copy is `last-good-config.json`. It has all files but those of `setup`, and the valid ones of `services add`.
Settings that need a restart come from the last start that opened all ports, because a reload accepts an
address without trying it. The others come from the last reload.

Starting without the operator's files would be simpler, but they may have the address, the port or the
restriction on which the site depends. The agent cannot restore the files in `/etc`, since it may not write
there, and the operator's edit would be lost. Nor can it replace only the file that the error names: many
errors concern two files or none, and that mixture has never run.

On the copy, no other restriction of the edit is in force, such as a narrower `client_addr` or a deleted
service. A file with which the agent starts becomes the copy, even if it cuts the site off.
"""
