"""`shampoo demo`, with and without `--fleet`."""
