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
  - Start:
      - start/install.md
      - start/supported.md
      - start/tutorial.md
  - Stress your tests:
      - guides/stress.md
      - guides/test-runners.md
  - Search your cluster:
      - start/describe.md
      - start/search.md
      - start/debug-and-verify.md
  - Start a cluster in a test:
      - guides/go-and-rust.md
      - guides/pytest.md
  - Operate:
      - start/ci.md
      - start/troubleshooting.md
  - Test more of your cluster:
      - guides/connect-a-client.md
      - guides/write-a-driver.md
      - guides/operations.md
      - guides/recordings.md
      - guides/own-model.md
      - guides/inject-faults.md
      - guides/message-filters.md
      - guides/named-systems.md
      - guides/containers.md
      - guides/maelstrom.md
  - Other tools:
      - guides/explore.md
      - guides/applications.md
      - guides/check-history.md
      - guides/simulate-asyncio.md
      - server/running.md
  - Understand:
      - concepts/how-a-run-works.md
      - concepts/fault-reach.md
      - concepts/engine.md
      - concepts/finds-and-misses.md
      - reference/known-bugs.md
  - Reference:
      - reference/cli.md
      - reference/system-file.md
      - reference/anomalies.md
      - reference/checklist.md
      - reference/faults.md
      - reference/files.md
      - reference/json.md
      - reference/environment.md
      - reference/histories.md
      - reference/python-api.md
      - reference/python-api-scenario.md
      - reference/control-api.md
      - project/compatibility.md
      - reference/glossary.md
