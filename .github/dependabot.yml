version: 2
updates:
  - package-ecosystem: npm
    directories: [/, /site]
    schedule:
      interval: weekly
    groups:
      # Node.js ships with the product, and both architectures must have the same version.
      node:
        patterns: [node-linux-*]
      minor:
        update-types: [minor, patch]
    ignore:
      - dependency-name: node-linux-*
        update-types: [version-update:semver-major]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
