"""What the soak test and the endurance run share. Each adds its own workload and checker.

The `runner` reads the command line, the `fleet` starts the processes and the webhook `receiver`, and the `schedule`
says when each fault is injected.
"""
