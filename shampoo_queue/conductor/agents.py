"""The commands that do a plan's steps when the conductor runs its own workers, and presets for two coding agents."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Commands:
    """A shell command for each step. Each runs in a checkout, with its prompt on stdin.

    Attributes:
        review: None waits for a person.
        check: None skips the check.
        usage_limit: A regular expression for the line with which `code` or `review` reports its usage limit.
    """

    code: str
    review: str | None = None
    check: str | None = None
    usage_limit: str = ""


# Makes Claude Code start its isolated worktrees from HEAD. Its default, `origin/main`, lacks the tasks that are already
# merged, so copying a worktree's files back would undo them. The program merges this with the user's own settings.
_CLAUDE_SETTINGS = """--settings '{"worktree": {"baseRef": "head"}}'"""

# The `code` commands may edit files and run commands. No preset turns off its agent's permission system or sandbox.
PRESETS = {
    "claude": Commands(
        code=f"claude -p --permission-mode acceptEdits --allowedTools Bash {_CLAUDE_SETTINGS}",
        review=f"claude -p --permission-mode dontAsk --disallowedTools Edit,Write {_CLAUDE_SETTINGS}",
        usage_limit=r"^(You.ve (hit|reached) your|You.re out of|API Error: .*(429|[Rr]ate limit))",
    ),
    "codex": Commands(
        code="codex exec --sandbox workspace-write -",
        review="codex exec --sandbox read-only -",
        usage_limit=(
            r"^(\S*ERROR: )?(You.ve hit your usage limit|Quota exceeded|exceeded retry limit.*429)"
            r"|^\S*ERROR: (Your workspace is out of credits|You hit your spend cap|rate limit exceeded:)"
            r"|^\S*ERROR: .* has reached its spend limit"
        ),
    ),
}
