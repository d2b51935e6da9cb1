# Build with `tox -e docs`. The site mirrors the repository (see docs/site_hooks.py), so paths below start at its root.
site_name: OASIS
site_description: Benchmarking and redundancy analysis for video super-resolution
site_dir: build/site
use_directory_urls: false
hooks: [docs/site_hooks.py]
extra_css: [docs/site.css]
watch: [README.md, reports]

validation:
  links: {anchors: warn, unrecognized_links: warn, absolute_links: warn}
  nav: {omitted_files: warn}
not_in_nav: |
  /oasis/
  /reports/

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.sections, navigation.footer, search.highlight]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # the anchors that GitHub makes

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            allow_inspection: false  # read the sources; importing them would need torch
            docstring_options: {warnings: false}
            heading_level: 3
            separate_signature: true
            show_root_heading: true
            show_source: false

nav:
  - Overview: README.md
  - Get started:
      - Installation: docs/installation.md
      - Tutorial: docs/tutorial.md
      - Which command: docs/cli.md
  - Guides:
      - Your own model: docs/your-own-model.md
      - Scripts: docs/scripts.md
      - Benchmarking: docs/benchmarking.md
      - Experiments and papers: docs/experiments.md
      - Metrics and scoring: docs/metrics.md
      - Attention heads: docs/attention-heads.md
      - Routing: docs/routing.md
      - FLOPs and speed: docs/flops-and-speed.md
      - GPU estimates: docs/gpu-estimates.md
      - Memory: docs/memory.md
      - Redundancy analysis: docs/redundancy.md
      - Upscaling videos: docs/upscaling.md
      - Model and training: docs/training.md
  - Reference:
      - Commands: docs/reference/commands.md
      - Metrics: docs/reference/metrics.md
      - Experiment file: docs/reference/experiment.md
      - Python API: docs/api.md
      - Supported models: docs/supported-models.md
      - Datasets: docs/datasets.md
      - Benchmark: docs/benchmark-reference.md
      - Attention heads: docs/heads-reference.md
  - Help:
      - Troubleshooting: docs/troubleshooting.md
      - Glossary: docs/glossary.md
      - Extras: docs/extras.md
  - Results:
      - Findings and reports: reports/README.md
      - Leaderboard: reports/leaderboard.md
      - Efficiency: reports/efficiency.md
      - Routing: reports/studies/routing.md
      - Redundancy atlas: reports/redundancy.md
      - The paper, claim by claim: reports/paper.md
      - How OASIS measures: reports/studies/measuring.md
      - What has run: reports/studies/tested.md
  - Development:
      - Contributing: CONTRIBUTING.md
      - Architecture: docs/architecture.md
      - Benchmark scripts: benchmarks/README.md
      - Changelog: CHANGELOG.md
      - Third-party licences: THIRD_PARTY.md
