# Ephemeral replicas: one service that scales, and loses its state when its containers are removed.
# See docs/ephemeral.md. To keep the state, use compose.yaml.
services:
  node:
    image: ${MIW_IMAGE:-miwnode}
    environment:
      MIW_JOIN: node # resolves to every replica of this service
      MIW_BOOTSTRAP_EXPECT: "3"
      MIW_EPHEMERAL: "true"
      # Recovers once a lost majority has been replaced. Safe on one host, but not under Swarm.
      # Remove a killed or stopped container once it is replaced: it must not start without its successors.
      MIW_AUTO_RECOVER: 60s
      MIW_SECRET: ${MIW_SECRET:?set it to the output of miwnode keygen}
      # MIW_SINGLETON: mailer=/usr/local/bin/mailer --queue main
    # Each container gets an anonymous volume, which Compose keeps when it recreates the container.
    volumes: [/data]
    deploy:
      replicas: 3
    restart: unless-stopped
    stop_grace_period: 90s # --drain-timeout, --kill-timeout and leaving the cluster
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
