"""`chaos simulate --explain`: reduce a failing seed to a minimal run and describe that run.

- `shrinking`: removes faults, clients, workloads and time while the violation persists.
- `recording`: turns the events of a run into a text trace.
- `report`: runs both and writes the report and the schedule.
"""

from chaos.explain.report import explain

__all__ = ["explain"]
