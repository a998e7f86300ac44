# Three hosts on one computer, for a trial: see docs/manual/kubernetes.md. Each keeps its address, which the others save.
name: mooseng

x-host: &host
  image: ${MOOSENG_IMAGE:-mooseng:0.1.0}
  command: [mooseng, server, all, --first, node1, --uses, "2", --token-file, /join/token]
  restart: unless-stopped

services:
  node1:
    <<: *host
    hostname: node1
    networks: {cluster: {ipv4_address: 172.30.94.11}}
    volumes: [join:/join, settings1:/etc/mooseng, data1:/var/lib/mooseng]
  node2:
    <<: *host
    hostname: node2
    networks: {cluster: {ipv4_address: 172.30.94.12}}
    volumes: [join:/join, settings2:/etc/mooseng, data2:/var/lib/mooseng]
  node3:
    <<: *host
    hostname: node3
    networks: {cluster: {ipv4_address: 172.30.94.13}}
    volumes: [join:/join, settings3:/etc/mooseng, data3:/var/lib/mooseng]

networks:
  cluster:
    ipam: {config: [{subnet: 172.30.94.0/24}]}

volumes: {join: {}, settings1: {}, settings2: {}, settings3: {}, data1: {}, data2: {}, data3: {}}
