"""The outbox: a job is saved in the transaction that enqueues it, and its row is deleted once the queue has the job.

The process that commits sends the job at once. A sweep, in a worker or a producer, sends whatever is left. The rules
are here, and `django/` and `shampoo_queue.sqlalchemy` supply the queries and the transactions.
"""
