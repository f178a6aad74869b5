"""Reports of a run: `live` progress, a `text` verdict and an HTML `page`.

`series`, `spans` and `windows` compute the data. `charts`, `tables` and `violations` render parts
of the page, using `markup`.
"""

from chaos.report.text import report

__all__ = ["report"]
