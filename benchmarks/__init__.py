"""Benchmarks. Run them with ``python -m benchmarks``; README.md describes the method."""
