"""Run a worker as a service: its process, logging, health port, supervisor and reloader."""
