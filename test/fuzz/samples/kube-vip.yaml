kind: DaemonSet
metadata: { name: kube-vip, namespace: kube-system }
spec:
  template:
    spec:
      nodeSelector: { role: edge }
      containers:
        - image: kube-vip
          args: [manager, --controlplane, --port, "6443"]
          env:
            - { name: address, value: 192.0.2.100 }
            - { name: vip_interface, value: eth0 }
            - { name: svc_enable, value: "true" }
            - { name: lb_enable, value: "true" }
            - { name: vip_leaseduration, value: "5" }
            - { name: bgp_enable, value: "true" }
            - { name: bgp_as, value: "65000" }
            - { name: bgp_peers, value: "192.0.2.254:65001::false" }
---
kind: ConfigMap
metadata: { name: kubevip, namespace: kube-system }
data:
  cidr-global: 192.0.2.128/28
  range-web: 192.0.2.200-192.0.2.210
