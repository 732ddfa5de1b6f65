# yaml-language-server: $schema=/usr/share/doc/holdfast/cluster.schema.json
# Example spec. Preview it with `holdfast diff -f cluster.yaml`, then use `holdfast apply -f`.
# `holdfast get spec` prints the active spec. Frontends are optional.
apiVersion: holdfast/v1
kind: Cluster
spec:
  vips:
    - address: 10.0.0.100
  frontends:
    # The Kubernetes API: every member is a backend.
    - name: kube-apiserver
      vip: 10.0.0.100
      port: 6443
      backends:
        members:
          port: 6443
    # Another service, on hosts that are not members.
    - name: registry
      vip: 10.0.0.100
      port: 5000
      scheduler: source-hash
      healthCheck:
        type: tcp
        interval: 2s
      backends:
        static:
          - address: 10.0.0.21
            port: 5000
          - address: 10.0.0.22
            port: 5000
