"""Commands that keep running: workers, the conductor, the pump and the servers."""
