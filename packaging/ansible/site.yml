# ansible-playbook -i hosts.ini site.yml
- name: Set up the control-plane VIP
  hosts: holdfast
  become: true
  roles:
    - holdfast
