galaxy_info:
  role_name: holdfast
  description: Virtual IP and load balancer for bare-metal Kubernetes, for the control plane and for Services of type LoadBalancer
  license: Apache-2.0
  min_ansible_version: "2.12"
  platforms:
    - name: Debian
    - name: Ubuntu
    - name: EL
    - name: opensuse
dependencies: []
