"""Two versions of the package on one queue, as during an upgrade. Run it with `make test-upgrade`."""
