kind: IPAddressPool
metadata: { name: edge, labels: { use: edge } }
spec:
  addresses: [192.0.2.128/28, 192.0.2.200-192.0.2.210, "2001:db8::/120"]
  avoidBuggyIPs: true
  serviceAllocation:
    priority: 5
    namespaces: [web]
    serviceSelectors: [{ matchExpressions: [{ key: tier, operator: In, values: [edge] }] }]
---
kind: L2Advertisement
metadata: { name: link }
spec: { ipAddressPools: [edge], interfaces: [eth0], nodeSelectors: [{ matchLabels: { rack: a } }] }
---
kind: BGPAdvertisement
metadata: { name: routed }
spec:
  ipAddressPoolSelectors: [{ matchLabels: { use: edge } }]
  communities: [local, "65000:2"]
  localPref: 100
  peers: [router]
---
kind: Community
metadata: { name: names }
spec: { communities: [{ name: local, value: "65000:1" }] }
---
kind: BGPPeer
metadata: { name: router }
spec: { myASN: 65000, peerASN: 65000, peerAddress: 192.0.2.254, holdTime: 90s, bfdProfile: fast }
---
kind: BFDProfile
metadata: { name: fast }
spec: { receiveInterval: 300, transmitInterval: 300, detectMultiplier: 3 }
