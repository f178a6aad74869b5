"""Checkers for keys. Their versions put all changes in one order, so no search is needed.

- `timeline`: the changes and the state at each version, as far as watches and lists show them.
- `writes`: the effect of a write on a state.
- `model`: the responses that those states allow.
- `etcd`: the native meaning of operations at etcd's routes.
- `lifetimes`: guards, sessions and TTLs.

Only keys below `ROOT` are checked. Each put must have a unique text as its value.

Source: etcd's robustness tests (tests/robustness/validate), which replay the watched events.
"""

from chaos.checkers.resources.keys.model import check
from chaos.checkers.resources.keys.timeline import ROOT

__all__ = ["ROOT", "check"]
