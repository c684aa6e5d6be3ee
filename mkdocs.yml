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
  - Home: index.md
  - Tutorial:
      - start/tutorial.md
  - Find bugs in your system:
      - start/install.md
      - start/describe.md
      - start/search.md
      - reference/checklist.md
      - start/ci.md
      - guides/long-searches.md
  - Connect your system:
      - guides/connect-a-client.md
      - guides/own-model.md
      - guides/write-a-driver.md
      - start/rust.md
  - Other systems:
      - guides/named-systems.md
      - guides/images.md
      - guides/compose.md
      - guides/maelstrom.md
  - Test a cluster:
      - start/debug-and-verify.md
      - guides/inject-faults.md
      - guides/operations.md
      - guides/pytest.md
      - guides/check-history.md
      - guides/troubleshooting.md
  - Test a storage engine:
      - guides/explore.md
      - guides/message-filters.md
  - Test an application:
      - guides/database-application.md
      - guides/kafka-application.md
      - guides/simulate-asyncio.md
  - Concepts:
      - concepts/how-a-run-works.md
      - concepts/fault-reach.md
      - concepts/finds-and-misses.md
      - concepts/signatures.md
      - concepts/glossary.md
  - Reference:
      - reference/cli.md
      - reference/scripts.md
      - reference/faults.md
      - reference/episodes.md
      - reference/support.md
      - reference/workloads.md
      - reference/system-file.md
      - reference/anomalies.md
      - reference/output.md
      - reference/systems.md
      - reference/histories.md
      - reference/outcomes.md
      - reference/files.md
      - reference/pytest-plugin.md
      - reference/pytest-examples.md
      - reference/python-api.md
      - reference/python-api-scenario.md
      - reference/python-api-sim.md
      - reference/asyncio-support.md
      - reference/applications.md
      - reference/proxy.md
      - reference/known-bugs.md
  - Project:
      - project/performance.md
      - project/compatibility.md
  - Built-in server:
      - server/running.md
      - server/kafka.md
      - server/clients.md
      - server/divergence.md
      - server/follower-reads.md
      - server/security.md
      - server/securing.md
      - server/members.md
      - server/limits.md
      - server/responses.md
      - reference/case-files.md
