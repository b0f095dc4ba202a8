# site.py appends the navigation, which it reads from docs/README.md.
site_name: Holdfast
docs_dir: pages
site_dir: site
theme:
  logo: assets/logo.svg
  favicon: assets/logo.svg
  # The theme's fonts would come from Google.
  font: false
  features: [content.code.copy, navigation.footer, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/sun, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/moon, name: Switch to light mode}
# With `offline`, the search also works when the site is opened from a folder.
plugins: [search, offline]
extra_css: [assets/manual.css]
# The theme loads this script from a CDN unless the site brings it.
extra:
  polyfills: [assets/iframe-worker.js]
# The pages use only the syntax that Git hosts show too.
markdown_extensions:
  - tables
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}
