"""An AI-style agent that calls tools by name with plain dicts, and a conductor that reviews its work.

    python -m examples.agent conduct FILE…     # create a lane and its jobs, then review and merge
    python -m examples.agent work              # process the jobs, then submit the lane

Both use the queue at SHAMPOO_URL, or by default the embedded server in your data directory.
"""

import hashlib
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from shampoo_queue import Client, Shampoo, ShampooError, ToolError

CONDUCTOR, AGENT, PROJECT, KIND = "conductor-1", "worker-1", "examples", "summarise"
# Error codes meaning that the lease expired or the job was cancelled.
CLAIM_LOST = {"lease_expired", "job_not_claimed", "job_already_terminal", "job_not_found"}
POLL_SECONDS = 0.2

Lane = dict[str, Any]


def summarize(document: str) -> str:
    """Return a summary, or "" for an empty document. Call your model here."""
    lines = [line.strip("#* ") for line in document.splitlines() if line.strip("#* ")]
    return f"{lines[0][:80]} ({len(document.split())} words)" if lines else ""


# The agent ------------------------------------------------------------------------------------------------------


def work(agent: Client, summarize: Callable[[str], str] = summarize) -> int:
    """Process jobs until all of the agent's lanes are merged. Return the number processed."""
    processed = 0
    while True:
        if process_job(agent, summarize):
            processed += 1
        elif lanes := list_unmerged_lanes(agent):
            submit(agent, lanes)
            time.sleep(POLL_SECONDS)
        else:
            return processed


def process_job(agent: Client, summarize: Callable[[str], str]) -> bool:
    """Claim and finish one job. Return False if none was available."""
    claim = agent.call("job_claim", {"kind": KIND, "lease_seconds": 120})
    if not claim["claimed"]:
        return False
    fence = claim.meta.fence  # fencing token: calls that pass it are rejected once this claim has ended
    try:
        try:
            summary = summarize(claim["payload"])
        except BaseException:  # including Ctrl-C, so that the next agent need not wait for the lease to expire
            with suppress(ToolError):
                agent.call("job_release", {"job_id": claim["job_id"]}, fence=fence)
            raise
        result = {"outcome": "completed", "result_ref": summary} if summary else {"outcome": "failed"}
        agent.call("job_complete", {"job_id": claim["job_id"], **result}, fence=fence)
    except ToolError as error:
        if error.code not in CLAIM_LOST:
            raise
        print(f"lost job {claim['job_id']}: {error.message}", file=sys.stderr)
    return True


def list_unmerged_lanes(agent: Client) -> list[Lane]:
    lanes = agent.call("lane_list", {"project": PROJECT, "limit": 100})["lanes"]
    return [lane for lane in lanes if lane["assignee"] == agent.client_id and not lane["merge_state"]]


def submit(agent: Client, lanes: list[Lane]) -> None:
    """Submit for review the lanes that are done and not submitted yet."""
    for lane in lanes:
        if lane["state"] == "done" and lane["review_state"] == "":
            try:
                agent.call("lane_review", {"lane_id": lane["lane_id"], "decision": "submit"})
            except ToolError as error:
                if error.code != "review_closed":  # another process already submitted it
                    raise


# The conductor --------------------------------------------------------------------------------------------------


def conduct(shampoo: Shampoo, documents: list[str]) -> bool:
    """Create a lane with one job per document and review the results. Return whether the lane was merged."""
    quorum_id = shampoo.registry.open_quorum(PROJECT, [CONDUCTOR, AGENT])
    conductor = shampoo.client(CONDUCTOR)
    lane_id = conductor.call("lane_create", {"quorum_id": quorum_id, "assignee_client_id": AGENT})["lane_id"]
    conductor.call("lane_set_state", {"lane_id": lane_id, "state": "in_progress"})
    jobs = [{"kind": KIND, "lane_id": lane_id, "payload": document} for document in documents]
    created = [conductor.call("job_create", job)["job_id"] for job in jobs]
    print(f"lane {lane_id} has {len(created)} jobs", flush=True)

    finished = [conductor.wait(job_id) for job_id in created]
    conductor.call("lane_set_state", {"lane_id": lane_id, "state": "done"})
    while conductor.call("lane_list", {"quorum_id": quorum_id})["lanes"][0]["review_state"] != "pending":
        time.sleep(POLL_SECONDS)

    summaries = [job.result_ref for job in finished]
    approved = all(summaries)
    conductor.call("lane_review", {"lane_id": lane_id, "decision": "approve" if approved else "request-changes"})
    commit = hashlib.sha256("\n".join(summaries).encode()).hexdigest()
    merge = {"outcome": "merged", "result_commit": commit} if approved else {"outcome": "conflicted"}
    conductor.call("lane_merge", {"lane_id": lane_id, **merge})
    print(*summaries, f"the lane is {merge['outcome']}", sep="\n")
    return approved


def main(arguments: list[str]) -> int:
    if arguments[:1] not in (["conduct"], ["work"]):
        sys.exit(__doc__)
    role, *paths = arguments
    with Shampoo.connect(os.environ.get("SHAMPOO_URL") or "embedded://") as shampoo:
        if role == "conduct":
            return 0 if conduct(shampoo, [Path(path).read_text("utf-8", errors="replace") for path in paths]) else 1
        print(f"processed {work(shampoo.client(AGENT))} jobs")
        return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except (ShampooError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
