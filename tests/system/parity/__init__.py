"""Every interface gives the same results and stores the same data."""
