"""MCP over streamable HTTP: stateless, with one JSON response per request."""

from functools import partial

from mcp.server.streamable_http_manager import StreamableHTTPSessionManager
from mcp_types import JSONRPCRequest
from starlette.requests import Request
from starlette.routing import Route
from starlette.types import Message, Receive, Scope, Send

from shampoo_queue.contract import ALL_TOOLS, TOOLS
from shampoo_queue.contract.errors import CallError, Unauthenticated
from shampoo_queue.server.http import MAX_BODY_BYTES, JsonResponse, read_json_body
from shampoo_queue.server.mcp.tools import MalformedMessage, create_server, parse_message
from shampoo_queue.server.service import ToolService


class McpEndpoint:
    """The ASGI application behind ``POST /mcp``. An invalid token always gets a 401, whatever else is wrong."""

    def __init__(self, service: ToolService) -> None:
        self._service = service
        self._manager = StreamableHTTPSessionManager(
            create_server(ALL_TOOLS if service.config.extensions else TOOLS),
            stateless=True,
            json_response=True,
            max_request_body_size=2 * MAX_BODY_BYTES,
        )
        # Serve the path with and without a trailing slash, because some clients do not follow redirects.
        self.routes = [Route(path, self, methods=["POST"]) for path in ("/mcp", "/mcp/")]
        self.lifespan = lambda _app: self._manager.run()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        context = await self._service.admit(request, "tools:read")
        try:
            message = parse_message(await read_json_body(request))
        except MalformedMessage as error:
            await self._service.check_caller(context)
            await JsonResponse(error.response, 400)(scope, receive, send)
            return
        except CallError:
            await self._service.check_caller(context)
            raise

        is_tool_call = isinstance(message.envelope, JSONRPCRequest) and message.envelope.method == "tools/call"
        if not is_tool_call:
            await self._service.check_caller(context)
        request.state.tool_call = partial(self._service.call, context, interface="mcp"), message
        response = await self._run_sdk(request, message.encoded)
        # A tool's Lua script normally checks the token. If the MCP SDK rejected the call, no script ran, so check the
        # token here.
        if is_tool_call and not message.dispatched:
            await self._service.check_caller(context)
        if isinstance(message.error, Unauthenticated):
            raise message.error
        for event in response:
            await send(event)

    async def _run_sdk(self, request: Request, body: bytes) -> list[Message]:
        """Pass a body to the SDK and buffer its response, which may still be replaced by a 401."""
        pending: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]
        response: list[Message] = []

        async def receive() -> Message:
            if pending:
                return pending.pop()
            return await request.receive()

        async def send(event: Message) -> None:
            response.append(event)

        await self._manager.handle_request(request.scope, receive, send)
        return response
