"""The consistency checks of `shampoo doctor`. Start with `stages`."""
