# docs/contributing/releasing.md describes the variables and secrets. All are optional.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yaml

  release:
    needs: test
    permissions:
      contents: write
      packages: write
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: node:22-bookworm
    env:
      TAG: ${{ github.ref_name }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # A separate step, so that no install script runs with the secrets.
      - run: make release-tools
      - run: make release
        env:
          IMAGE: ${{ vars.IMAGE }}
          DOWNLOAD_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
          MAINTAINER: ${{ vars.MAINTAINER }}
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
          SIGNING_PASSPHRASE: ${{ secrets.SIGNING_PASSPHRASE }}
      - run: make publish
        env:
          GH_TOKEN: ${{ github.token }}
          CHARTS: ${{ vars.CHARTS }}
          REGISTRY_AUTH: ${{ secrets.REGISTRY_AUTH }}
