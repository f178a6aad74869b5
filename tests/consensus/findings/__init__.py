"""Defects of PySyncObj: "stock" tests reproduce each, and the others show that it is fixed."""
