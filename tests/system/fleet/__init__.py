"""Plans, agents and the conductor together, through the real commands."""
