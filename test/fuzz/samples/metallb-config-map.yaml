kind: ConfigMap
metadata: { name: config, namespace: metallb-system }
data:
  config: |
    peers:
    - {peer-address: 192.0.2.254, peer-asn: 65001, my-asn: 65000}
    bgp-communities: {local: "65000:1"}
    address-pools:
    - {name: link, protocol: layer2, addresses: [192.0.2.128/28]}
    - name: routed
      protocol: bgp
      addresses: [198.51.100.0/28]
      bgp-advertisements: [{communities: [local]}]
