"""The MCP server, over streamable HTTP and stdio. Requires the ``mcp`` extra."""
