name: Bug report
description: Holdfast does not do what the manual says.
body:
  - type: markdown
    attributes:
      value: Report a vulnerability privately, as SECURITY.md describes.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: What you did, what clients saw and when, and what you expected.
    validations:
      required: true
  - type: textarea
    id: bundle
    attributes:
      label: Support bundle
      description: >-
        Run `holdfast support-bundle` on an affected host, or
        `kubectl holdfast support-bundle --node NODE`, and attach the file. It has no keys or
        tokens, but it has host names and addresses, so read it first.
  - type: textarea
    id: status
    attributes:
      label: Output of `holdfast status`
      render: text
  - type: textarea
    id: environment
    attributes:
      label: Environment
      value: |
        - Holdfast version, and whether packages or the chart:
        - Kubernetes distribution and version:
        - CNI and kube-proxy mode:
        - Kernel:
        - Hypervisor or switch:
    validations:
      required: true
