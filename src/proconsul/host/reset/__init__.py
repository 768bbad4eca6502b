"""Takes this machine out of its datacenter, for `proconsul reset`. It deletes no data.

It finds out who still needs the machine, and plans the removal of its units and rules.
"""
