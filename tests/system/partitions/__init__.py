"""Real clients and servers on separate hosts, between which packets are dropped. See tests/README.md."""
