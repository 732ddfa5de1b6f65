localPeer: { id: n1, address: 192.0.2.1, port: 10000 }
remotePeers: [{ id: n2, address: 192.0.2.2, port: 10000 }]
vip: 192.0.2.100
interface: eth0
loadBalancers:
  - {
      name: api,
      type: tcp,
      port: 8443,
      bindToVip: true,
      backends: [{ address: 192.0.2.1, port: 6443 }],
    }
