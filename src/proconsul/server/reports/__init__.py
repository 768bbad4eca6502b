"""The reports of a single server, for the matrix, the path test and the overview of servers."""
