"""Recover from a receiver's outage, and switch a running system, as the guides to webhooks say."""

import json
from typing import Any

from standardwebhooks import Webhook

from shampoo_queue import Job
from shampoo_queue.pump import Destination, Signer
from tests.project.docs.pages import find_block, find_commands
from tests.pump.helpers import Producer, enqueue, run_pump
from tests.pump.sink import Sink
from tests.support.cli import Cli
from tests.support.queue import Queue
from tests.support.servers import wait_until

SHARED, OWN = ("whsec_" + letter * 44 for letter in "AB")


def test_only_run_now_sends_a_delivery_that_is_retrying(queue: Queue) -> None:
    producer, cli = Producer(queue), Cli(queue)
    heading = "Find and resend failed deliveries"
    failures, retry, run_now = find_commands("docs/how-to/webhooks.md", "shampoo", heading=heading)
    with Sink() as sink, run_pump(queue, retry_schedule=[3600]):
        job_id = producer.create(sink.on("/", 502, 204))
        wait_until(lambda: producer.client.job(job_id).status == "retrying", "the first attempt has failed")
        (cause,) = json.loads(cli.run(*failures).out)["causes"]
        for command in (retry, run_now):
            assert producer.client.job(job_id).status == "retrying"
            result = cli.run(*(cause["cause"] if word == "CAUSE" else word for word in command), "--yes")
            assert result.status == 0, result.err
        assert producer.wait(job_id).status == "completed"


def test_both_secrets_verify_while_customers_switch(queue: Queue) -> None:
    names: dict[str, Any] = {"Job": Job, "SHARED_SECRETS": {"p": SHARED}}
    names["find_secret"] = lambda project, group: {("p", "ann"): OWN}[project, group]
    exec(find_block("docs/how-to/sign-webhooks.md", "python", heading="Move to a secret per endpoint"), names)
    producer = Producer(queue)
    with Sink() as sink, run_pump(queue, Signer.lookup(names["find"])):
        uri = sink.on("/", 204)
        producer.wait(producer.create(uri))
        producer.wait(*enqueue(producer, uri, group="ann", group_limit=4))
    old, new = sink.requests
    for request, secret in [(old, SHARED), (new, SHARED), (new, OWN)]:
        Webhook(secret).verify(request.body, request.headers)


def test_old_delivery_keeps_its_address_while_new_ones_get_a_destination(queue: Queue) -> None:
    def find(job: Job) -> Destination | str:
        return Destination(sink.on("/new", 204), OWN) if "body" in job.json() else OWN

    producer = Producer(queue)
    with Sink() as sink, run_pump(queue, Signer.lookup(find)):
        for payload in ({"uri": sink.on("/old", 204)}, {"endpoint": "ann", "body": "shipped"}):
            producer.wait(*enqueue(producer, "", group="ann", payload=payload))
    assert [request.target for request in sink.requests] == ["/old", "/new"]
