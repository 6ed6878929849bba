"""A job's page lists its steps, and sends the message that it waits for."""

from shampoo_queue.operations.jobs.values import receive_text, save_text
from tests.server.ui.helpers import MARKUP, SignIn, check_page, read_flash
from tests.support.queue import Queue


def test_page_lists_the_steps_and_sends_the_message(queue: Queue, sign_in: SignIn) -> None:
    boss = queue.principal("boss", "p", conductor=True)
    path = f"/ui/jobs/{boss.enqueue(kind='k', project='p').job_id}"
    claim = boss.job_claim()
    for name, text in (("quote", "120"), (MARKUP[:128], f'"{"é" * 5_000}"')):
        boss.execute(save_text(boss.caller, claim, name, text, step=True))
    boss.execute(receive_text(boss.caller, claim, "approval", None))
    boss.defer(claim, delay_seconds=600)
    ada = sign_in("ada", "p")

    text = check_page(ada.get(path)).text
    assert text.index("quote") < text.index("120") < text.index("éé")
    assert "Waits for approval" in text
    assert read_flash(ada.send(ada.find_form(path, "Send JSON"), value="yes")).startswith("Rejected")
    assert read_flash(ada.send(ada.find_form(path, "Send JSON"), value='{"by":\r\n"ada"}')) == "Message sent."
    assert boss.call("job_load", {"job_id": boss.job_claim().job_id})["messages"] == {"approval": {"by": "ada"}}
