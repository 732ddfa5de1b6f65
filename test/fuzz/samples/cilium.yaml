kind: CiliumLoadBalancerIPPool
metadata: { name: edge }
spec:
  allowFirstLastIPs: "No"
  blocks: [{ start: 192.0.2.200, stop: 192.0.2.210 }, { cidr: 192.0.2.128/28 }]
  serviceSelector:
    matchLabels: { io.kubernetes.service.namespace: web }
    matchExpressions: [{ key: tier, operator: NotIn, values: [inner] }]
---
kind: CiliumL2AnnouncementPolicy
metadata: { name: link }
spec: { loadBalancerIPs: true, interfaces: ["^eth0$"], nodeSelector: { matchLabels: { rack: a } } }
