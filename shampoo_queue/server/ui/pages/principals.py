"""The page of principals and tokens, and the form that revokes a token."""

from starlette.responses import Response

from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.operations.manage.registry_records import Token
from shampoo_queue.server.ui import choices
from shampoo_queue.server.ui.addresses import build_next_query
from shampoo_queue.server.ui.forms import Form
from shampoo_queue.server.ui.outcomes import Outcome
from shampoo_queue.server.ui.rendering import Page, format_now


async def show_principals(page: Page) -> Response:
    """Show principals and tokens. Without access to all projects, users see only their own principal."""
    registry = RegistryOperations(page.user.operator, page.user.identity.profile)
    cursors = {name: page.request.query_params.get(name, "") for name in ("principals", "tokens")}
    principals, next_principals = await page.user.execute(registry.read_brief_principals(cursors["principals"]))
    tokens, next_tokens = await page.user.execute(registry.read_page(Token, cursors["tokens"]))
    role = await page.user.verify()
    return page.render(
        "principals.html",
        now=format_now(),
        principals=principals,
        tokens=[(token, choices.can_revoke(page.user, role, token)) for token in tokens],
        role=role,
        cursors=cursors,
        next_principals=build_next_query(cursors, "principals", next_principals),
        next_tokens=build_next_query(cursors, "tokens", next_tokens),
    )


async def revoke_token(page: Page, _form: Form, token_id: str) -> Outcome:
    """Revoke a token."""
    warnings: list[str] = []
    registry = RegistryOperations(page.user.operator, page.user.identity.profile, warnings.append)
    changed = await page.user.execute(registry.revoke_token(token_id))
    return Outcome("Token revoked." if changed else "The token was already revoked.", warnings)
