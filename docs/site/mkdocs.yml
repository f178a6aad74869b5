# Build the site with `mkdocs build -f docs/site/mkdocs.yml`, after `pip install ".[docs]"`.
site_name: raftcoord
site_description: "A coordination server in Python: locks, a consistent-hash ring, distributed commits"
docs_dir: ..
site_dir: ../../.site
exclude_docs: site/
hooks: [commands.py, reference.py]
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [../..]
          options:
            extensions: [docstrings.py]
            docstring_options:
              returns_named_value: false
              # Docstrings name the main keywords of `**options` as arguments.
              warn_missing_types: false
              warn_unknown_params: false
            docstring_section_style: list
            filters: ["!^_", "!^deal$"]
            heading_level: 3
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            overloads_only: true
            separate_signature: true
            show_attribute_values: false
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_heading: true
            signature_crossrefs: true
theme:
  name: material
  font: false
  features: [content.code.copy, navigation.sections, search.suggest]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
markdown_extensions:
  - admonition
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: {permalink: true}
validation:
  nav: {omitted_files: warn, not_found: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
nav:
  - index.md
  - install.md
  - 中文: zh.md
  - Usage:
      - concepts.md
      - examples.md
      - client.md
      - simple.md
      - cli.md
      - commands.md
      - locks.md
      - keys.md
      - rings.md
      - transactions.md
      - sagas.md
      - callbacks.md
      - postgresql.md
      - frameworks.md
      - schedules.md
      - migrating.md
      - dtm.md
      - etcd.md
      - api.md
      - reference.md
  - Python reference:
      - python/client.md
      - python/locks.md
      - python/keys.md
      - python/rings.md
      - python/transactions.md
      - python/asyncio.md
      - python/errors.md
      - python/testing.md
      - python/simple.md
      - python/hashring.md
      - python/contrib.md
  - Operations:
      - deploy.md
      - kubernetes.md
      - configuration.md
      - operate.md
      - monitoring.md
      - capacity.md
      - security.md
      - proxies.md
      - failures.md
  - Development:
      - architecture.md
      - consensus.md
      - contributing.md
      - testing.md
      - chaos.md
      - performance.md
      - scale.md
