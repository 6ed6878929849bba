"""The HTTP API, MCP server, metrics and dashboard, each a thin adapter over `service.ToolService`.

``shampoo serve`` runs them in one process. All state is in Redis, so any number of servers can share it.
"""
