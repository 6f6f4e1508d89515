# Runs the relay behind Caddy, which obtains a TLS certificate automatically. In the unpacked release archive:
#
#   echo DOMAIN=relay.example > .env
#   echo CONFIG=/data/relay.toml >> .env
#   docker compose run --rm relay init
#   docker compose up -d

services:
  relay:
    build:
      context: .
      dockerfile: Containerfile
    image: zeolite
    # Otherwise `docker compose up` keeps the image that it built from an earlier release.
    pull_policy: build
    restart: unless-stopped
    # `zeolite-relay config --example` describes every setting. Environment variables override the file.
    environment:
      # The file has the rate limits and the size limit, so the relay must not start without it.
      - ZEOLITE_CONFIG=${CONFIG:?write CONFIG=/data/relay.toml into .env, then create that file with `docker compose run --rm relay init`}
      - ZEOLITE_RELAY_URLS=wss://${DOMAIN:?write DOMAIN=relay.example into .env}
      # SIZE_LIMIT in .env, such as 20GiB or any, overrides the file's size limit.
      - ZEOLITE_STORE_EVENTS_BYTES_MAX${SIZE_LIMIT:+=}${SIZE_LIMIT:-}
      # The IPv4 subnet defined below; the relay does not listen on IPv6.
      - ZEOLITE_CLIENTS_TRUSTED_PROXIES=172.30.74.0/24
      # This port is not published, so only the host and other containers can read /metrics.
      - ZEOLITE_METRICS_LISTEN=0.0.0.0:7448
    volumes:
      - events:/data
      - backups:/backups
    read_only: true
    tmpfs: ["/tmp:mode=1777,size=256m"]
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    # Docker's default logging driver never rotates the log.
    logging: &rotated
      driver: local
      options: { max-size: 20m, max-file: "5" }

  caddy:
    image: caddy:2
    restart: unless-stopped
    command: caddy reverse-proxy --from ${DOMAIN} --to relay:7447
    ports: ["80:80", "443:443"]
    volumes:
      - certificates:/data
    logging: *rotated

networks:
  default:
    # Without this, all IPv6 clients appear to come from one IP address, and share its rate limits.
    enable_ipv6: true
    ipam:
      config:
        - subnet: 172.30.74.0/24
        - subnet: fd5e:c3a1:7447::/64

volumes:
  events:
  backups:
  certificates:
