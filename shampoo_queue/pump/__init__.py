"""Deliver jobs as signed HTTP requests (webhooks), with timeouts and SSRF protection.

    pump = Pump(Signer.read("secrets.json"))
    pump.run(shampoo, principal)

``shampoo pump --as PRINCIPAL`` does the same from the command line. Requires ``pip install 'shampoo_queue[pump]'``.
"""

from shampoo_queue.pump.deliver import Sender
from shampoo_queue.pump.network import parse_networks
from shampoo_queue.pump.pump import Pump
from shampoo_queue.pump.signing import Destination, Signer

__all__ = ["Destination", "Pump", "Sender", "Signer", "parse_networks"]
