"""A receiver that records what arrives. Some deliveries succeed only at their second attempt."""

from tests.endurance import ledger
from tests.support.long_run.receiver import Delivery, serve

RETRY_EVERY = 101


def _accept(delivery: Delivery) -> bool:
    number = int(delivery.body)
    if delivery.path == "/probe":
        ledger.record_start("probe", number, delivery.attempt)
        return True
    if number % RETRY_EVERY == 0 and delivery.attempt == 1:
        return False
    ledger.record_numbers("delivery.ran", [number])
    return True


if __name__ == "__main__":
    serve(_accept)
