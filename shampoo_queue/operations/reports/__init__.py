"""Summaries built from several queries: status, rates and explanations."""
