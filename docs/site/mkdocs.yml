# Build the site with `mkdocs build -f docs/site/mkdocs.yml`, after `pip install ".[docs]"`.
site_name: raftcoord
site_description: "A coordination server in Python: locks, a consistent-hash ring, distributed commits"
docs_dir: ..
site_dir: ../../.site
exclude_docs: site/
hooks: [commands.py, reference.py, source_links.py]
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
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
  - toc: {permalink: true}
validation:
  nav: {omitted_files: warn, not_found: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
nav:
  - Overview: index.md
  - 中文: zh.md
  - Start:
      - start/install.md
      - start/quickstart.md
      - start/concepts.md
  - Guides:
      - guides/http.md
      - guides/locks.md
      - guides/fencing.md
      - guides/elections.md
      - guides/slots.md
      - guides/schedules.md
      - guides/keys.md
      - guides/rings.md
      - guides/transactions.md
      - guides/sagas.md
      - guides/postgresql.md
      - guides/errors.md
      - guides/testing.md
      - guides/chaos.md
      - guides/frameworks.md
      - guides/etcd.md
      - guides/migrating.md
      - guides/examples.md
  - Operate:
      - operate/deploy.md
      - operate/kubernetes.md
      - operate/security.md
      - operate/proxies.md
      - operate/capacity.md
      - operate/monitoring.md
      - operate/runbooks.md
      - operate/upgrades.md
      - operate/failures.md
      - operate/troubleshooting.md
  - Reference:
      - reference/glossary.md
      - reference/client.md
      - reference/simple.md
      - reference/locks.md
      - reference/keys.md
      - reference/rings.md
      - reference/transactions.md
      - reference/sagas.md
      - reference/callbacks.md
      - reference/postgresql.md
      - reference/cli.md
      - reference/command-list.md
      - reference/commands.md
      - reference/api.md
      - reference/route-list.md
      - reference/routes.md
      - reference/errors.md
      - reference/configuration.md
      - reference/metrics.md
      - reference/etcd.md
      - reference/dtm.md
  - Python reference:
      - reference/python/client.md
      - reference/python/locks.md
      - reference/python/keys.md
      - reference/python/rings.md
      - reference/python/transactions.md
      - reference/python/asyncio.md
      - reference/python/errors.md
      - reference/python/testing.md
      - reference/python/simple.md
      - reference/python/hashring.md
      - reference/python/contrib.md
  - Internals:
      - internals/architecture.md
      - internals/consensus.md
      - internals/performance.md
      - internals/scale.md
      - internals/contributing.md
      - internals/testing.md
      - internals/chaos.md
