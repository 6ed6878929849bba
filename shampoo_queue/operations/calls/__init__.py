"""What every operation shares: identities, argument checks, request IDs, and forwarding over HTTP."""
