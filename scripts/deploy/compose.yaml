# The relay behind Caddy, which gets its certificate by itself. In the unpacked release archive:
#
#   echo DOMAIN=relay.example > .env
#   echo SIZE_LIMIT=20GiB >> .env
#   docker compose up -d

services:
  relay:
    build:
      context: .
      dockerfile: Containerfile
    image: zeolite
    restart: unless-stopped
    # `zeolite-relay config --example` explains all settings. Each has a variable, which overrides the file.
    environment:
      # For the file of `docker compose run --rm relay init`, write CONFIG=/data/relay.toml into .env.
      ZEOLITE_CONFIG: ${CONFIG:-}
      ZEOLITE_RELAY_URLS: wss://${DOMAIN:?write DOMAIN=relay.example into .env}
      # Above this size the oldest events are removed. A default could remove those of an existing volume.
      ZEOLITE_STORE_EVENTS_BYTES_MAX: ${SIZE_LIMIT:?write half of the free disk into .env, such as SIZE_LIMIT=20GiB, or SIZE_LIMIT=any to keep all events}
      # The subnet below. The relay listens only on IPv4.
      ZEOLITE_CLIENTS_TRUSTED_PROXIES: 172.30.74.0/24
      # This port is not published, so only the host and other containers can read /metrics.
      ZEOLITE_METRICS_LISTEN: 0.0.0.0:7448
      # For each address of a client.
      ZEOLITE_CLIENTS_CONNECTIONS_MAX: "100"
      ZEOLITE_CLIENTS_EVENTS_PER_S: "20"
      ZEOLITE_CLIENTS_QUERIES_PER_S: "200"
      ZEOLITE_CLIENTS_BYTES_PER_S: "1000000"
      ZEOLITE_CLIENTS_SENT_BYTES_PER_S: "5000000"
    volumes:
      - events:/data
    read_only: true
    tmpfs: ["/tmp:mode=1777,size=256m"]
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    # Docker's default keeps the whole log.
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
    # Without it, Docker forwards all clients of IPv6 from one address, whose limits they then share.
    enable_ipv6: true
    ipam:
      config:
        - subnet: 172.30.74.0/24
        - subnet: fd5e:c3a1:7447::/64

volumes:
  events:
  certificates:
