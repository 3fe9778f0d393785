# Three replicas whose state survives a stop of all containers. See docs/deploy.md.
# Each is a service of its own, because the containers of one service would share a named volume.
x-node: &node
  image: ${MIW_IMAGE:-miwnode}
  environment:
    MIW_JOIN: node # the alias below, which resolves to every replica
    MIW_BOOTSTRAP_EXPECT: "3"
    MIW_SECRET: ${MIW_SECRET:?set it to the output of miwnode keygen}
    # MIW_SINGLETON: mailer=/usr/local/bin/mailer --queue main
  networks:
    default: {aliases: [node]}
  restart: unless-stopped
  stop_grace_period: 90s # --drain-timeout, --kill-timeout and the handover of leadership
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node1: {<<: *node, hostname: node1, volumes: ["data1:/data"]}
  node2: {<<: *node, hostname: node2, volumes: ["data2:/data"]}
  node3: {<<: *node, hostname: node3, volumes: ["data3:/data"]}

volumes:
  data1:
  data2:
  data3:
