site_name: Seatrial
site_description: Fault-injection testing for distributed systems
use_directory_urls: false  # pages also open from a local directory

theme:
  name: material
  font: false  # The site loads nothing from other hosts.
  icon: {logo: material/waves}
  features: [content.code.copy, navigation.footer, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
extra_css: [site.css]

plugins: [search]

markdown_extensions:
  - pymdownx.highlight:
      pygments_lang_class: true
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 2

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Overview: index.md
  - Stress your tests: guides/stress.md
  - Test runners under stress: guides/test-runners.md
  - Search your cluster:
      - start/tutorial.md
      - start/describe.md
      - start/search.md
      - start/debug-and-verify.md
  - Start a cluster in a test:
      - guides/go.md
      - guides/rust-tests.md
      - guides/pytest.md
  - Install and run:
      - start/install.md
      - start/ci.md
      - start/troubleshooting.md
  - How to:
      - guides/connect-a-client.md
      - guides/write-a-driver.md
      - guides/operations.md
      - guides/recordings.md
      - guides/own-model.md
      - guides/inject-faults.md
      - guides/long-searches.md
      - guides/message-filters.md
      - guides/named-systems.md
      - guides/containers.md
      - guides/maelstrom.md
      - guides/explore.md
      - guides/applications.md
      - guides/simulate-asyncio.md
      - guides/check-history.md
  - Understand:
      - concepts/how-a-run-works.md
      - concepts/fault-reach.md
      - concepts/finds-and-misses.md
      - project/performance.md
  - Reference:
      - reference/cli.md
      - reference/system-file.md
      - reference/anomalies.md
      - reference/checklist.md
      - reference/json.md
      - reference/environment.md
      - reference/signatures.md
      - reference/faults.md
      - reference/episodes.md
      - reference/histories.md
      - reference/files.md
      - reference/python-api.md
      - reference/python-api-scenario.md
      - reference/control-api.md
      - reference/known-bugs.md
      - project/compatibility.md
      - reference/glossary.md
  - Built-in server:
      - server/running.md
