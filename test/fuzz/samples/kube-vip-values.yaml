config: { address: 192.0.2.100 }
env: { cp_enable: true, svc_enable: "false", vip_arp: "true", vip_subnet: "32" }
