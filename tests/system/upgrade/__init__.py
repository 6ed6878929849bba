"""Two versions of the package on one queue, as during a rolling upgrade. Run it with `make test-upgrade`."""
