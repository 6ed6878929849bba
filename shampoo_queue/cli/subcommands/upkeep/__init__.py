"""Commands that look after stored data and the server: checks, export, pruning, upgrades and ACLs."""
