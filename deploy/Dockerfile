# From the repository root:
#   CGO_ENABLED=0 GOOS=linux go build -o deploy/miwnode ./cmd/miwnode
#   docker build -t miwnode deploy

# There is no mkdir in scratch. This stage supplies an empty directory.
FROM scratch AS empty
WORKDIR /empty

FROM scratch
COPY --from=empty --chown=65532:65532 /empty /data
COPY miwnode /usr/local/bin/miwnode
USER 65532:65532
# The data directory is below the mount point, away from lost+found.
# /data is not declared as a volume: the node could not tell an anonymous volume from one that lasts.
ENV MIW_DATA_DIR=/data/node MIW_BIND=:7400 MIW_API=off MIW_HEALTH_ADDR=:7481
EXPOSE 7400/tcp 7400/udp 7481/tcp
# With MIW_AUTO_RECOVER, a single replica takes 45 s to become ready.
HEALTHCHECK --interval=2s --timeout=3s --start-period=60s CMD ["miwnode", "health", "--ready", "--timeout=1s"]
ENTRYPOINT ["miwnode"]
CMD ["start"]
